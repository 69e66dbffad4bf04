//! Keeps the ring page from other machines, unless they log in. Probes and metrics need no login.

use std::net::{IpAddr, Ipv4Addr};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{HeaderValue, WWW_AUTHENTICATE};
use hyper::{Response, StatusCode};
use tokio::net::TcpStream;

use super::{TEXT, respond};
use crate::resp_server::{RespServer, Viewer};

/// The address of a client on another machine; `None` for one on this machine.
///
/// The rest of 127.0.0.0/8 counts as another machine: a service mesh forwards connections from there.
pub(super) fn other_machine(stream: &TcpStream, from: IpAddr) -> Option<IpAddr> {
    let is_own = from.to_canonical() == Ipv4Addr::LOCALHOST
        || stream.local_addr().is_ok_and(|own| own.ip() == from);
    (!is_own).then_some(from)
}

/// The response for a client on another machine that may not see the page.
pub(super) async fn refusal(
    resp: &RespServer,
    authorization: Option<HeaderValue>,
    from: IpAddr,
) -> Option<Response<Full<Bytes>>> {
    let login = authorization.as_ref().and_then(basic_login);
    let login = login.as_ref().and_then(|login| login.split_once(':'));
    match resp.check_viewer(login, from).await {
        Viewer::Admitted => None,
        Viewer::MustLogIn => {
            let mut response = respond(StatusCode::UNAUTHORIZED, TEXT, MUST_LOG_IN);
            let challenge = HeaderValue::from_static("Basic realm=\"Quorate\", charset=\"UTF-8\"");
            response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
            Some(response)
        }
        Viewer::Barred => Some(respond(StatusCode::FORBIDDEN, TEXT, BARRED)),
    }
}

/// `NAME:PASSWORD`, as in RFC 7617.
fn basic_login(authorization: &HeaderValue) -> Option<String> {
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("basic").then_some(())?;
    String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()
}

const MUST_LOG_IN: &str = "log in with the password of Redis clients, as `default` or as another user that may run INFO\n";
const BARRED: &str = "this page is only for the node's own machine: reach it with `ssh -L` or `kubectl port-forward`.\n\
    To open it to others, give a node without TLS a password (QUORATE_RESP_PASSWORD), or set QUORATE_PROTECTED_MODE=false.\n";
