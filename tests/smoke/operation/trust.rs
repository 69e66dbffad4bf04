//! Certificates that are replaced, expire and are revoked while nodes serve.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use support::Cluster;

#[test]
fn redis_clients_connect_with_tls_1_2_and_1_3() {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let [cert, key] = [issued.cert.pem(), issued.signing_key.serialize_pem()].map(|pem| {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, pem).unwrap();
        file
    });
    let cluster = Cluster::start(
        1,
        &[
            &format!("resp_tls_cert={}", cert.path().display()),
            &format!("resp_tls_key={}", key.path().display()),
        ],
    );
    let mut roots = rustls::RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let mut spoken = Vec::new();
    for version in rustls::ALL_VERSIONS {
        let provider = quorate::net::crypto_provider();
        let config = rustls::ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots.clone())
            .with_no_client_auth();
        let client =
            rustls::ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap());
        let socket = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
        let mut stream = rustls::StreamOwned::new(client.unwrap(), socket);
        stream.write_all(b"PING\r\n").unwrap();
        let mut reply = [0; 7];
        stream.read_exact(&mut reply).unwrap();
        assert_eq!(&reply, b"+PONG\r\n");
        spoken.extend(stream.conn.protocol_version());
    }
    assert_eq!(
        spoken,
        [
            rustls::ProtocolVersion::TLSv1_3,
            rustls::ProtocolVersion::TLSv1_2
        ]
    );
}

#[test]
fn another_authority_is_reported_in_plain_words() {
    let (cluster, dir) = (Cluster::start(1, &[]), tempfile::tempdir().unwrap());
    support::certificates(dir.path(), "dev", &[]);
    let run = |line: &str| {
        let output = support::setup::command(dir.path(), line).output().unwrap();
        String::from_utf8(output.stderr).unwrap()
    };
    run("certs issue --dir . --admin admin");
    let read = |dir: &std::path::Path| fs::read_to_string(dir.join("ca.pem")).unwrap();
    let (own, of_cluster) = (read(dir.path()), read(&cluster.certs()));
    // The node is refused, the caller is, and the caller's own files do not fit.
    for authorities in [own.clone(), own + &of_cluster, of_cluster] {
        fs::write(dir.path().join("ca.pem"), authorities).unwrap();
        for command in ["ring status", "get key"] {
            let node = &cluster.nodes[0].quic;
            let text = run(&format!("{command} --connect {node} --certs . --as admin"));
            let is_plain = text.contains("not in ca_file") && !text.contains("OtherError");
            assert!(is_plain, "{command}: {text}");
        }
    }
}
