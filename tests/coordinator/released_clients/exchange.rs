//! One line of a recording.

use std::fmt;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;

/// A request frame of a client and the node's response, both without their lengths.
#[derive(Debug)]
pub(super) struct Exchange {
    /// When the request arrived, counted from the start of the ring.
    pub(super) at: Duration,
    pub(super) node: usize,
    pub(super) request: Bytes,
    pub(super) response: Vec<u8>,
}

impl Exchange {
    pub(super) fn parse(line: &str) -> Self {
        let [ms, node, request, response] = Vec::from_iter(line.split(' '))[..] else {
            panic!("not an exchange: {line}");
        };
        Self {
            at: Duration::from_millis(ms.parse().unwrap()),
            node: node.parse().unwrap(),
            request: BASE64_STANDARD.decode(request).unwrap().into(),
            response: BASE64_STANDARD.decode(response).unwrap(),
        }
    }
}

impl fmt::Display for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let request = BASE64_STANDARD.encode(&self.request);
        let response = BASE64_STANDARD.encode(&self.response);
        let ms = self.at.as_millis();
        writeln!(f, "{ms} {} {request} {response}", self.node)
    }
}
