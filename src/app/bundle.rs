//! Bundles: directories with a configuration and its certificates, and the settings that follow from them.

use std::path::{Path, PathBuf};

use quorate_config::{Checked, ConfigErrors, Fault, Settings, Sources};
use quorate_env::lacks_ipv6;
use quorate_net::{Identity, load_chain};

/// Reads and loads the configuration in a file or a bundle, with the environment and `--set`.
pub fn read_settings(path: Option<&Path>, set: Vec<String>) -> Result<Checked, ConfigErrors> {
    load_settings(read_sources(path, set)?)
}

/// Reads the configuration in a file or a bundle, and the environment.
pub fn read_sources(path: Option<&Path>, set: Vec<String>) -> Result<Sources, ConfigErrors> {
    let file = path.map(|path| {
        if path.is_dir() {
            path.join(CONFIG_FILE)
        } else {
            path.to_owned()
        }
    });
    Sources::read(file.as_deref(), set)
}

/// Loads settings. Certificate files that are not set are those from systemd (`LoadCredential=`), or else those beside the
/// configuration. `cluster` and `node` default to the names in the certificate.
pub fn load_settings(mut sources: Sources) -> Result<Checked, ConfigErrors> {
    find_files(&mut sources);
    imply_files(&mut sources);
    let unnamed = imply_names(&mut sources).err();
    load_for_this_machine(&sources).map_err(|mut errors| {
        for problem in &mut errors.0 {
            if let (
                Fault::Missing {
                    key: "node", write, ..
                },
                Some(why),
            ) = (&problem.fault, &unnamed)
            {
                problem.fault = Fault::BadValue {
                    given: "node is not set, and cannot be taken from cert_file".to_owned(),
                    reason: why.to_string(),
                    write: format!("for example {write}, or provide the certificate of this node"),
                };
            }
        }
        errors
    })
}

/// Loads the settings of a node that runs here. Where there is no IPv6, `::` means all addresses of IPv4.
pub(super) fn load_for_this_machine(sources: &Sources) -> Result<Checked, ConfigErrors> {
    let mut checked = Settings::load(sources)?;
    if lacks_ipv6() {
        checked.settings.do_without_ipv6();
    }
    Ok(checked)
}

/// The admin socket of the node that has this file or bundle. The file may lack settings that the node gets from `--set`, if
/// it names the socket or `data_dir`.
#[must_use]
pub fn admin_socket_in(path: &Path) -> Option<PathBuf> {
    let mut sources = read_sources(Some(path), Vec::new()).ok()?;
    if let Ok(checked) = load_settings(sources.clone()) {
        return Some(checked.settings.admin_socket(None));
    }
    imply_files(&mut sources);
    let named = |key| sources.given(key).map(PathBuf::from);
    named("admin_socket").or_else(|| Some(named("data_dir")?.join("admin.sock")))
}

/// Whether a directory has the certificate or the key of a node, under the names of a bundle.
#[must_use]
pub fn is_bundle(dir: &Path) -> bool {
    [CERT_FILE, KEY_FILE]
        .iter()
        .any(|name| dir.join(name).exists())
}

/// Looks for files beside the configuration if their relative paths lead nowhere from the working directory.
pub(super) fn find_files(sources: &mut Sources) {
    let file = sources.file.as_ref();
    let Some(dir) = file.and_then(|(file, _)| file.parent()).map(Path::to_owned) else {
        return;
    };
    for key in FILE_KEYS {
        if let Some(path) = sources.given(key).map(PathBuf::from)
            && !path.exists()
            && dir.join(&path).exists()
        {
            sources
                .set
                .push(format!("{key}={}", dir.join(path).display()));
        }
    }
}

fn imply_files(sources: &mut Sources) {
    if sources.given("cert_file").is_some() {
        return;
    }
    let of_systemd = std::env::var_os("CREDENTIALS_DIRECTORY").map(PathBuf::from);
    let beside = sources
        .file
        .as_ref()
        .and_then(|(file, _)| file.parent())
        .map(Path::to_owned);
    let Some(dir) = of_systemd.iter().chain(&beside).find(|dir| is_bundle(dir)) else {
        return;
    };
    let mut files = vec![
        ("ca_file", CA_FILE),
        ("cert_file", CERT_FILE),
        ("key_file", KEY_FILE),
    ];
    if dir.join(CRL_FILE).exists() {
        files.push(("crl_file", CRL_FILE));
    }
    // State does not belong in /etc, and the service cannot write there.
    let is_installed =
        std::path::absolute(dir.join(CONFIG_FILE)).is_ok_and(|file| file.starts_with("/etc"));
    if Some(dir) != of_systemd.as_ref() && !is_installed {
        files.push(("data_dir", DATA_DIR));
    }
    for (key, name) in files {
        sources.imply(key, dir.join(name).display());
    }
}

fn imply_names(sources: &mut Sources) -> anyhow::Result<()> {
    let is_needed = ["cluster", "node"]
        .iter()
        .any(|key| sources.given(key).is_none());
    let Some(file) = sources.given("cert_file").filter(|_| is_needed) else {
        return Ok(());
    };
    // A chain is never empty.
    let identity = Identity::from_certificate(&load_chain(Path::new(&file))?[0])?;
    sources.imply("cluster", identity.cluster());
    anyhow::ensure!(
        !identity.is_prefix(),
        "it is shared by the nodes `{}`",
        identity.pattern()
    );
    sources.imply("node", identity.name());
    Ok(())
}

/// The files that a node reads. What it creates stays relative to the working directory.
const FILE_KEYS: [&str; 9] = [
    "ca_file",
    "cert_file",
    "key_file",
    "crl_file",
    "resp_password_file",
    "acl_file",
    "resp_tls_cert",
    "resp_tls_key",
    "discovery_file",
];
/// The configuration in a bundle.
pub const CONFIG_FILE: &str = "quorate.toml";
/// The certificate of the authority.
pub const CA_FILE: &str = "ca.pem";
/// The revocation list.
pub const CRL_FILE: &str = "ca.crl";
/// The certificate of the node.
pub const CERT_FILE: &str = "node.pem";
/// The private key of the node.
pub const KEY_FILE: &str = "node.key";
/// The default `data_dir` of a bundle that is not in `/etc`.
pub const DATA_DIR: &str = "data";
