//! Headless Chromium, driven through its debugging protocol on a pipe.

use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use support::{PATIENCE, eventually};
use tempfile::TempDir;

pub(super) struct Browser {
    process: Child,
    pipe: BufReader<UnixStream>,
    session: Value,
    calls: u64,
    home: TempDir,
}

impl Browser {
    /// `None`: Chromium is not installed.
    pub(super) fn start() -> Option<Self> {
        Command::new("chromium")
            .arg("--version")
            .output()
            .ok()
            .filter(|output| output.status.success())?;
        let home = tempfile::tempdir().unwrap();
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_read_timeout(Some(PATIENCE)).unwrap();
        let process = Command::new("sh")
            .args(["-c", COMMAND])
            .envs([("HOME", home.path()), ("TMPDIR", home.path())])
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
        let mut browser = Self {
            process,
            pipe: BufReader::new(ours),
            session: Value::Null,
            calls: 0,
            home,
        };
        let tab = browser.call("Target.createTarget", &json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = browser.call("Target.attachToTarget", &attach)["sessionId"].take();
        browser.call("Runtime.enable", &json!({}));
        browser.call("Log.enable", &json!({}));
        Some(browser)
    }

    pub(super) fn open(&mut self, address: &str) {
        self.call(
            "Page.navigate",
            &json!({ "url": format!("http://{address}/") }),
        );
    }

    /// Waits until the visible text of an element matches a regular expression, in any case.
    pub(super) fn wait_for(&mut self, selector: &str, pattern: &str) {
        let test =
            format!("/{pattern}/is.test(document.querySelector('{selector}')?.innerText ?? '')");
        eventually(&test, PATIENCE, || self.evaluate(&test) == true);
    }

    /// Saves the page at three widths, light and dark, and checks that it fits each width.
    pub(super) fn photograph(&mut self, name: &str) {
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page");
        std::fs::create_dir_all(&dir).unwrap();
        for width in [360, 1100, 1200] {
            self.resize(width, &json!(600));
            assert_eq!(
                self.evaluate("document.documentElement.scrollWidth"),
                width,
                "{name}"
            );
            let at = format!("{name} at {width} pixels");
            assert_eq!(self.evaluate(CHARTS_FIT_AND_ALIGN), true, "{at}");
            let height = self.evaluate("document.documentElement.scrollHeight");
            self.resize(width, &height);
            for scheme in ["light", "dark"] {
                let media =
                    json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
                self.call("Emulation.setEmulatedMedia", &media);
                let image = self.call("Page.captureScreenshot", &json!({}));
                let image = BASE64_STANDARD
                    .decode(image["data"].as_str().unwrap())
                    .unwrap();
                std::fs::write(dir.join(format!("{name}-{width}-{scheme}.png")), image).unwrap();
            }
        }
    }

    fn resize(&mut self, width: u32, height: &Value) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", &size);
    }

    fn evaluate(&mut self, expression: &str) -> Value {
        self.call("Runtime.evaluate", &json!({ "expression": expression }))["result"]["value"]
            .take()
    }

    /// Panics if the page has thrown an exception or violated its security policy.
    fn call(&mut self, method: &str, params: &Value) -> Value {
        self.calls += 1;
        let mut request = json!({ "id": self.calls, "method": method, "params": params });
        if !self.session.is_null() {
            request["sessionId"] = self.session.clone();
        }
        self.pipe
            .get_mut()
            .write_all(format!("{request}\0").as_bytes())
            .unwrap();
        loop {
            let mut bytes = Vec::new();
            self.pipe.read_until(0, &mut bytes).unwrap();
            bytes.pop().expect("Chromium has ended");
            let mut message: Value = serde_json::from_slice(&bytes).unwrap();
            assert_ne!(message["method"], "Runtime.exceptionThrown", "{message}");
            assert_ne!(
                message["params"]["entry"]["source"], "security",
                "{message}"
            );
            if message["id"] == self.calls {
                return message["result"].take();
            }
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        _ = kill_process_group(Pid::from_child(&self.process), Signal::KILL);
        drop(self.process.wait());
        // Its other processes may write to the directory until they have ended too.
        eventually("Chromium has ended", PATIENCE, || {
            let left = Command::new("pgrep")
                .arg("-f")
                .arg(self.home.path())
                .output();
            !left.is_ok_and(|left| left.status.success())
        });
    }
}

/// Chromium reads descriptor 3 and writes 4. As root it starts only without its sandbox; it can reach only loopback.
const COMMAND: &str = "exec chromium --headless --no-sandbox --disable-gpu --disable-dev-shm-usage --hide-scrollbars \
    --disable-background-networking --no-proxy-server --host-resolver-rules='MAP * ~NOTFOUND, EXCLUDE 127.0.0.1' \
    --user-data-dir=\"$HOME/profile\" --remote-debugging-pipe about:blank 3<&0 4>&0";

/// Whether the text of each chart stays within its card, and all plots are equally far from the foot of theirs.
const CHARTS_FIT_AND_ALIGN: &str = "(cards => {
    const foot = element => element.getBoundingClientRect().bottom;
    const gaps = cards.map(card => Math.round(foot(card) - foot(card.querySelector('svg'))));
    return cards.every(card => card.scrollWidth <= card.clientWidth) && new Set(gaps).size <= 1;
})([...document.querySelectorAll('.chart')])";
