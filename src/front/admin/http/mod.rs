//! HTTP server for monitoring: health, metrics and the ring. Read-only.

mod guard;
mod page;

use std::convert::Infallible;
use std::future::ready as now;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::header::{
    ACCEPT, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HeaderValue,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use thiserror::Error;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use tracing::{debug, warn};

use self::page::checkup::Checkup;
use super::doctor::Doctor;
use super::metrics::{Metrics, TextFormat};
use crate::listen::places::{Place, Places, Source};
use quorate_cluster::membership::AttachedProxy;
use quorate_cluster::status::NodeStatus;
use quorate_core::model::lock;
use quorate_env::{BytePermit, ByteSemaphore, Env, Listeners, Tasks};
use quorate_net::listen_advice;

/// The server cannot listen on its address.
#[derive(Debug, Error)]
#[error("cannot listen on TCP {addr} (http_listen): {cause}; {}", listen_advice(.addr, .cause))]
pub struct HttpError {
    addr: SocketAddr,
    cause: std::io::Error,
}

/// What the server shows.
#[derive(Debug)]
pub struct Shown {
    /// The ring and the node.
    pub status: NodeStatus,
    /// The metrics.
    pub metrics: Metrics,
    /// The checks.
    pub doctor: Doctor,
}

/// Starts the server; it runs until the tasks of the environment end.
pub fn serve<'f>(
    listen: SocketAddr,
    listeners: &'f Listeners,
    shown: Shown,
    env: &'f Env,
) -> BoxFuture<'f, Result<(), HttpError>> {
    Box::pin(async move {
        let bound = listeners.tcp(listen).await;
        let listener = bound.map_err(|cause| HttpError {
            addr: listen,
            cause,
        })?;
        let desk = Arc::new(Desk {
            checkup: Checkup::new(shown.doctor.clone()),
            shown,
            tasks: env.tasks.clone(),
            turn: Semaphore::new(1),
            unsent: ByteSemaphore::fixed(UNSENT_BYTES_MAX),
        });
        let answer: Answer = Arc::new(move |request, stranger| answer(request, stranger, &desk));
        let tasks = env.tasks.clone();
        env.tasks
            .spawn_named("the HTTP listener", accept(listener, answer, tasks));
        Ok(())
    })
}

/// Answers a request. It gets the address of a client on another machine.
type Answer = Arc<dyn Fn(&Request<Incoming>, Option<IpAddr>) -> Answering + Send + Sync>;
type Answering = Pin<Box<dyn Future<Output = Response<Full<Bytes>>> + Send>>;

struct Desk {
    shown: Shown,
    checkup: Arc<Checkup>,
    tasks: Tasks,
    /// Pages that take long to write are written one at a time.
    turn: Semaphore,
    /// Limits the memory of pages that clients have not read yet.
    unsent: ByteSemaphore,
}

/// A page that takes long to write.
struct Page {
    status: StatusCode,
    kind: &'static str,
    text: String,
}

/// The text of a page. It counts towards `Desk::unsent` until it is sent.
struct Unsent {
    text: String,
    _room: BytePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

async fn accept(listener: TcpListener, answer: Answer, tasks: Tasks) {
    let places = Places::new(CONNECTIONS_MAX, CONNECTIONS_OF_SOURCE_MAX);
    loop {
        let (stream, from) = match listener.accept().await {
            Ok((stream, from)) => (stream, from.ip()),
            Err(error) => {
                warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let places = Arc::clone(&places);
        let answer = Arc::clone(&answer);
        tasks.spawn_for_client(async move { serve_one(stream, from, &places, &answer).await });
    }
}

/// Serves a connection until it ends, or until it is idle while another one needs its place: a flood of
/// connections must not keep health probes out.
async fn serve_one(stream: TcpStream, from: IpAddr, places: &Arc<Places>, answer: &Answer) {
    let lost = watch::Sender::new(false);
    let mut is_lost = lost.subscribe();
    let place = Mutex::new(places.take(Source::of(Some(from)), lost));
    let stranger = guard::other_machine(&stream, from);
    let service = service_fn(|request| {
        touch(&place);
        let response = answer(&request, stranger);
        async move { Ok::<_, Infallible>(response.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADERS_MAX)
        .max_buf_size(REQUEST_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    let served = async {
        tokio::select! {
            // If a request arrives at the moment when the place is lost, it is answered.
            biased;
            served = connection => served,
            _ = is_lost.wait_for(|is_lost| *is_lost) => Ok(()),
        }
    };
    match timeout(CONNECTION_MAX, served).await {
        Ok(Ok(())) | Err(_) => {}
        Ok(Err(error)) => debug!(%error, "HTTP connection ended"),
    }
}

fn touch(place: &Mutex<Place>) {
    // std Mutex: never held across an await.
    lock(place).touch();
}

fn answer(request: &Request<Incoming>, stranger: Option<IpAddr>, desk: &Arc<Desk>) -> Answering {
    if !is_read(request) {
        return Box::pin(now(at_once(request, &desk.shown)));
    }
    let page: fn(&Desk, &[Arc<AttachedProxy>]) -> Page = match request.uri().path() {
        "/metrics" => match wanted_format(request) {
            TextFormat::Prometheus => |desk, _| metrics(&desk.shown, TextFormat::Prometheus),
            TextFormat::OpenMetrics => |desk, _| metrics(&desk.shown, TextFormat::OpenMetrics),
        },
        "/" => |desk, proxies| Page {
            status: StatusCode::OK,
            kind: HTML,
            text: page::html(
                &desk.shown.status,
                &desk.shown.metrics.resp,
                &desk.checkup,
                proxies,
            ),
        },
        "/status.json" => |desk, proxies| Page {
            status: StatusCode::OK,
            kind: JSON,
            text: page::status_json(
                &desk.shown.status,
                &desk.shown.metrics.resp,
                &desk.checkup,
                proxies,
            ),
        },
        _ => return Box::pin(now(at_once(request, &desk.shown))),
    };
    let shows_ring = request.uri().path() != "/metrics";
    let wants_checkup = request.uri().path() == "/status.json";
    let authorization = request.headers().get(AUTHORIZATION).cloned();
    let desk = Arc::clone(desk);
    Box::pin(async move {
        if let Some(from) = stranger.filter(|_| shows_ring)
            && let Some(refusal) =
                guard::refusal(&desk.shown.metrics.resp, authorization, from).await
        {
            return refusal;
        }
        if wants_checkup {
            desk.checkup.refresh();
        }
        // The semaphore is never closed. Writing the page takes milliseconds, so a background thread does it.
        let _turn = desk.turn.acquire().await;
        let proxies = if shows_ring {
            desk.shown.status.all_proxies().await
        } else {
            Vec::new()
        };
        let writer = Arc::clone(&desk);
        match desk.tasks.offload(move || page(&writer, &proxies)).await {
            Ok(page) => send(page, &desk.unsent).await,
            Err(ended) => respond(StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{ended}\n")),
        }
    })
}

/// Responds with a page; waits first while too many other pages are unread.
async fn send(page: Page, unsent: &ByteSemaphore) -> Response<Full<Bytes>> {
    let text = Unsent {
        _room: unsent.acquire(page.text.len()).await,
        text: page.text,
    };
    respond(page.status, page.kind, Bytes::from_owner(text))
}

fn wanted_format(request: &Request<Incoming>) -> TextFormat {
    let accept = request.headers().get_all(ACCEPT).iter();
    let accept: Vec<_> = accept.filter_map(|value| value.to_str().ok()).collect();
    TextFormat::accepted(&accept.join(","))
}

fn metrics(shown: &Shown, format: TextFormat) -> Page {
    match shown.metrics.render(&shown.status, format) {
        Ok(text) => Page {
            status: StatusCode::OK,
            kind: format.content_type(),
            text,
        },
        Err(error) => Page {
            status: StatusCode::INTERNAL_SERVER_ERROR,
            kind: TEXT,
            text: format!("{error}\n"),
        },
    }
}

fn is_read(request: &Request<Incoming>) -> bool {
    matches!(*request.method(), Method::GET | Method::HEAD)
}

/// Cheap responses: health probes never wait for other requests.
fn at_once(request: &Request<Incoming>, shown: &Shown) -> Response<Full<Bytes>> {
    if !is_read(request) {
        return respond(
            StatusCode::METHOD_NOT_ALLOWED,
            TEXT,
            "this server is read-only\n".to_owned(),
        );
    }
    if let Some((kind, text)) = page::asset(request.uri().path()) {
        return respond(StatusCode::OK, kind, text);
    }
    match request.uri().path() {
        "/healthz" => respond(StatusCode::OK, TEXT, "ok\n".to_owned()),
        "/readyz" => ready(&shown.status),
        "/joinedz" if shown.status.has_joined() => {
            respond(StatusCode::OK, TEXT, "joined\n".to_owned())
        }
        "/joinedz" => respond(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT,
            "not joined yet\n".to_owned(),
        ),
        _ => respond(
            StatusCode::NOT_FOUND,
            TEXT,
            "not found; the pages are /, /status.json, /healthz, /joinedz, /readyz and /metrics\n"
                .to_owned(),
        ),
    }
}

/// Ready when requests for every key can be served.
fn ready(status: &NodeStatus) -> Response<Full<Bytes>> {
    match status.readiness() {
        Ok(()) => respond(StatusCode::OK, TEXT, "ready\n".to_owned()),
        Err(why) => respond(
            StatusCode::SERVICE_UNAVAILABLE,
            TEXT,
            format!("not ready: {why}\n"),
        ),
    }
}

fn respond(
    status: StatusCode,
    kind: &'static str,
    text: impl Into<Bytes>,
) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(text.into()));
    *response.status_mut() = status;
    let headers = [
        (CONTENT_TYPE, kind),
        (CONTENT_SECURITY_POLICY, page::POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (CACHE_CONTROL, "no-store"),
    ];
    response
        .headers_mut()
        .extend(headers.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}

const TEXT: &str = "text/plain; charset=utf-8";
const HTML: &str = "text/html; charset=utf-8";
const JSON: &str = "application/json";
const CONNECTIONS_MAX: usize = 128;
/// Twice the minimum of hyper; the headers of any probe fit.
const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// The page of a ring with a thousand nodes is smaller than one MiB.
const UNSENT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Memory limit of all HTTP connections, including the page that is being written.
pub const HTTP_BYTES_MAX: usize = CONNECTIONS_MAX * 2 * REQUEST_BYTES_MAX + 2 * UNSENT_BYTES_MAX;
/// Enough for health probes, a scraper and some browsers.
const CONNECTIONS_OF_SOURCE_MAX: usize = 64;
/// Clients send their request as soon as they are connected.
const HEADERS_MAX: Duration = Duration::from_secs(2);
const CONNECTION_MAX: Duration = Duration::from_secs(60);
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Each client that did not read its page used to hold one in memory.
    #[tokio::test(start_paused = true)]
    async fn a_page_waits_while_others_do_not_read_theirs() {
        let unsent = ByteSemaphore::fixed(UNSENT_BYTES_MAX);
        let page = || Page {
            status: StatusCode::OK,
            kind: TEXT,
            text: "x".repeat(UNSENT_BYTES_MAX / 5 * 3),
        };
        let first = send(page(), &unsent).await;
        let mut second = Box::pin(send(page(), &unsent));
        let waiting = timeout(Duration::from_secs(1), &mut second).await;
        assert!(waiting.is_err());
        drop(first);
        assert_eq!(second.await.status(), StatusCode::OK);
    }

    /// Idle connections do not keep a health probe out, however many there are (finding 29).
    #[tokio::test]
    async fn a_probe_is_answered_under_a_flood_of_idle_connections() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let answer: Answer = Arc::new(|_, _| {
            let response = respond(StatusCode::OK, TEXT, "ok\n".to_owned());
            Box::pin(now(response))
        });
        let tasks = Tasks::new();
        tasks.spawn(accept(listener, answer, tasks.clone()));
        let mut silent = Vec::new();
        for _ in 0..3 * CONNECTIONS_MAX {
            silent.push(TcpStream::connect(addr).await.unwrap());
        }
        for _ in 0..5 {
            let mut probe = TcpStream::connect(addr).await.unwrap();
            let request = b"GET /healthz HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
            probe.write_all(request).await.unwrap();
            let mut response = String::new();
            probe.read_to_string(&mut response).await.unwrap();
            assert!(response.starts_with("HTTP/1.1 200 OK"), "{response}");
            silent.push(TcpStream::connect(addr).await.unwrap());
        }
        // The connections that were idle for longest have lost their places.
        let mut first = silent.swap_remove(0);
        let closed = timeout(Duration::from_secs(1), first.read(&mut [0])).await;
        std::assert_matches!(closed, Ok(Ok(0) | Err(_)));
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
    }
}
