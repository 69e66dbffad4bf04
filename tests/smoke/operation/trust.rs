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
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
