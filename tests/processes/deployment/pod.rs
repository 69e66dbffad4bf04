//! A node as the kubelet runs it: with an empty directory, a new address, a readiness probe and a grace period.

use std::fs::File;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use quorate::cluster::status::RingStatus;
use quorate::env::{Clock, SystemClock};
use quorate::front::admin::{self, AdminReply, AdminRequest};
use support::{PATIENCE, http_get, program, signal};
use tokio::time::Instant;

pub(super) struct Pod {
    pub(super) name: String,
    pub(super) revision: u32,
    pub(super) is_ready: bool,
    /// The address for Redis clients. They hold a clone during each request.
    pub(super) resp: Arc<String>,
    pub(super) process: Child,
    pub(super) deletion: Option<Deletion>,
    port: u16,
    dir: PathBuf,
}

pub(super) struct Deletion {
    hook: Child,
    kill_at: Instant,
    is_signalled: bool,
}

impl Pod {
    pub(super) fn start(
        root: &Path,
        name: String,
        revision: u32,
        port: u16,
        settings: &[String],
    ) -> Self {
        let dir = root.join(format!("{name}.{port}"));
        std::fs::create_dir(&dir).unwrap();
        let own = [
            format!("node={name}"),
            format!("zone=host-{}", port % 5),
            format!("data_dir={}", dir.display()),
            format!("resp_listen=127.0.0.1:{port}"),
            format!("quic_listen=127.0.0.1:{}", port + 100),
            format!("http_listen=127.0.0.1:{}", port + 200),
        ];
        let mut command = program();
        command.current_dir(root).arg("run").args(
            own.iter()
                .chain(settings)
                .flat_map(|setting| ["--set", setting]),
        );
        let process = command
            .stderr(File::create(dir.join("log")).unwrap())
            .spawn()
            .unwrap();
        Self {
            name,
            revision,
            is_ready: false,
            resp: Arc::new(format!("127.0.0.1:{port}")),
            process,
            deletion: None,
            port,
            dir,
        }
    }

    pub(super) fn quic(&self) -> String {
        format!("127.0.0.1:{}", self.port + 100)
    }

    pub(super) fn page(&self, path: &str) -> String {
        http_get(&format!("127.0.0.1:{}", self.port + 200), path).unwrap_or_default()
    }

    pub(super) fn ring(&self) -> Option<RingStatus> {
        let stream = UnixStream::connect(self.dir.join("admin.sock")).ok()?;
        stream.set_read_timeout(Some(PATIENCE)).ok()?;
        match admin::ask(&stream, &AdminRequest::RingStatus).ok()? {
            AdminReply::RingStatus(ring) => Some(ring),
            _ => None,
        }
    }

    pub(super) fn probe(&mut self) {
        assert_eq!(
            self.process.try_wait().unwrap(),
            None,
            "{} has ended",
            self.name
        );
        let was_ready = self.is_ready;
        self.is_ready = self.page("/joinedz").contains("200 OK");
        assert!(
            self.is_ready || !was_ready,
            "{} takes its application off line",
            self.name
        );
    }

    pub(super) fn delete(&mut self, grace: Duration) {
        let mut hook = program();
        hook.args(["ring", "leave", "--before-stop", "--socket"])
            .arg(self.dir.join("admin.sock"));
        self.deletion = Some(Deletion {
            hook: hook.stdout(Stdio::null()).spawn().unwrap(),
            kill_at: SystemClock.monotonic() + grace,
            is_signalled: false,
        });
    }

    /// Whether its application sends requests. It does so until the hook has ended.
    pub(super) fn is_used(&mut self) -> bool {
        self.is_ready
            && self
                .deletion
                .as_mut()
                .is_none_or(|of| of.hook.try_wait().unwrap().is_none())
    }

    /// Goes on with its deletion. `Some`: it is over, and whether that was within the grace period.
    pub(super) fn end(&mut self) -> Option<bool> {
        let deletion = self.deletion.as_mut()?;
        if let Some(hook) = deletion.hook.try_wait().unwrap()
            && Arc::strong_count(&self.resp) == 1
            && !deletion.is_signalled
        {
            assert!(hook.success(), "the hook of {} has failed", self.name);
            deletion.is_signalled = true;
            signal(self.process.id(), "-TERM");
        }
        let has_ended = self.process.try_wait().unwrap().is_some();
        (has_ended || SystemClock.monotonic() >= deletion.kill_at).then_some(has_ended)
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        for child in self
            .deletion
            .iter_mut()
            .map(|of| &mut of.hook)
            .chain([&mut self.process])
        {
            drop(child.kill());
            drop(child.wait());
        }
        if std::thread::panicking() {
            let log = std::fs::read_to_string(self.dir.join("log")).unwrap_or_default();
            let lines = Vec::from_iter(log.lines());
            println!(
                "-- {}\n{}",
                self.name,
                lines[lines.len().saturating_sub(40)..].join("\n")
            );
        }
    }
}
