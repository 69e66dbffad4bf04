//! One certificate for all nodes whose names have a prefix.

use std::fs;

use support::quorate;
use support::setup::certs;

#[test]
fn a_node_needs_a_name_with_the_prefix() {
    let dir = tempfile::tempdir().unwrap();
    certs(dir.path(), &["init"]);
    certs(dir.path(), &["issue", "--node-prefix", "app-"]);
    let (config, path) = (dir.path().join("quorate.toml"), dir.path().display());
    for (name, is_valid) in [("app-7d9f-x2", true), ("app", false), ("my-app-1", false)] {
        let text = format!(
            "node = '{name}'\ndata_dir = '{path}/data'\nca_file = '{path}/ca.pem'\n\
             cert_file = '{path}/app-.pem'\nkey_file = '{path}/app-.key'\n"
        );
        fs::write(&config, text).unwrap();
        let checked = quorate(&["config", "check", config.to_str().unwrap()]);
        assert_eq!(checked.status.success(), is_valid, "{checked:?}");
        let error = String::from_utf8_lossy(&checked.stderr);
        assert_eq!(error.contains("is for node `app-*`"), !is_valid, "{error}");
    }
}
