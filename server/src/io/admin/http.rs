//! Minimal HTTP/1.1 on top of httparse. Only the answer to a task's question may have a body.

use super::state::{JSON, TEXT};
use ringbolt_protocol::{decimal, text};
use std::borrow::Cow;

/// The limit on the request line and headers.
pub(super) const HEAD_BYTES_MAX: usize = 8192;
const BODY_BYTES_MAX: usize = 64 << 10;
/// It may follow a base path.
const PATH_WITH_BODY: &str = "/overview/tasks/answer";
const HEADERS_MAX: usize = 64;
const BEARER: &[u8] = b"Bearer ";

#[derive(PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) enum Parsed {
    /// More bytes are needed.
    Incomplete,
    Request(Request),
    /// Respond with this status and close.
    Bad(u16),
}

#[derive(PartialEq, Eq)]
#[cfg_attr(test, derive(Debug))]
pub(super) struct Request {
    pub method: Method,
    pub path: String,
    pub query: String,
    pub keep_alive: bool,
    pub head_bytes: usize,
    pub body: Vec<u8>,
    pub host: Option<Vec<u8>>,
    pub origin: Option<String>,
    /// The request may come from a web page: it lacks a header that needs a CORS preflight, or has one that
    /// only browsers send.
    pub from_browser: bool,
    /// The request may come from a web page that this listener has not served.
    pub from_other_site: bool,
    /// The bearer token (RFC 6750).
    pub bearer: Option<Vec<u8>>,
    pub accept: Vec<u8>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Method {
    Get,
    Head,
    Post,
    Other,
}

pub(super) fn parse(buffer: &[u8]) -> Parsed {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let head_bytes = match request.parse(buffer) {
        Ok(httparse::Status::Complete(bytes)) if bytes <= HEAD_BYTES_MAX => bytes,
        Ok(httparse::Status::Partial) if buffer.len() < HEAD_BYTES_MAX => return Parsed::Incomplete,
        Ok(_) | Err(httparse::Error::TooManyHeaders) => return Parsed::Bad(431),
        Err(_) => return Parsed::Bad(400),
    };
    let value = |name: &str| {
        let header = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        header.map(|header| header.value)
    };
    let count = |name| request.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name)).count();
    if count("host") > 1 || count("content-length") > 1 {
        return Parsed::Bad(400);
    }
    let host = value("host").map(<[u8]>::to_vec);
    let method = match request.method {
        // HAProxy's health checks default to OPTIONS, which nats-server treats like GET.
        Some("GET" | "OPTIONS") => Method::Get,
        Some("HEAD") => Method::Head,
        Some("POST") => Method::Post,
        _ => Method::Other,
    };
    let target = request.path.unwrap_or("/");
    let target = target.split('#').next().unwrap_or("/");
    // Requests through a proxy use the absolute form (RFC 9112, 3.2.2).
    let target = match target.split_once("://") {
        Some(("http" | "https", rest)) => rest.find('/').map_or("/", |slash| &rest[slash..]),
        _ => target,
    };
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let (path, query) = (clean(path), query.to_owned());
    let room = if method == Method::Post && path.ends_with(PATH_WITH_BODY) { BODY_BYTES_MAX } else { 0 };
    let body_bytes = match value("content-length").map_or(Some(0), |digits| decimal::parse(digits, 9)) {
        Some(bytes) if bytes <= room as u64 && value("transfer-encoding").is_none() => bytes as usize,
        _ => return Parsed::Bad(413),
    };
    let Some(body) = buffer.get(head_bytes..head_bytes + body_bytes) else { return Parsed::Incomplete };
    let connection = value("connection").unwrap_or(b"");
    let asks_for = |token: &str| {
        let mut tokens = connection.split(|&byte| byte == b',');
        tokens.any(|found| found.trim_ascii().eq_ignore_ascii_case(token.as_bytes()))
    };
    let keep_alive = match request.version {
        Some(1) => !asks_for("close"),
        _ => asks_for("keep-alive"),
    };
    let from_browser = value("ringbolt-admin").is_none()
        || value("origin").is_some()
        || value("sec-fetch-site").is_some_and(|site| site != b"none");
    let origin = value("origin").and_then(|origin| String::from_utf8(origin.to_vec()).ok());
    let is_own = |origin: &str| {
        origin.split_once("://").is_some_and(|(_, name)| Some(name.as_bytes()) == value("host"))
    };
    // A proxy may change `Host`, so the browser's own verdict comes first.
    let is_same_origin = match value("sec-fetch-site") {
        Some(site) => site == b"same-origin" || site == b"none",
        None => origin.as_deref().is_none_or(is_own),
    };
    let from_other_site = value("ringbolt-admin").is_none() || !is_same_origin;
    let header = value("authorization").and_then(|header| header.split_at_checked(BEARER.len()));
    let bearer = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case(BEARER));
    let bearer = bearer.map(|(_, token)| token.trim_ascii().to_vec());
    Parsed::Request(Request {
        method,
        path,
        query,
        keep_alive,
        head_bytes,
        body: body.to_vec(),
        host,
        origin,
        from_browser,
        from_other_site,
        bearer,
        accept: value("accept").unwrap_or_default().to_vec(),
    })
}

/// Resolves `//`, `.` and `..`, as nats-server does by a redirect. Access checks see only the result.
fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    segments.extend(path.ends_with('/').then_some(""));
    format!("/{}", segments.join("/"))
}

pub(super) fn response(
    (status, content_type, body): &(u16, &str, String),
    method: Method,
    keep_alive: bool,
    allowed_origin: Option<&str>,
) -> Vec<u8> {
    let reason = match status {
        200 => "OK",
        400 => "Bad Request",
        401 => "Unauthorized",
        403 => "Forbidden",
        404 => "Not Found",
        405 => "Method Not Allowed",
        412 => "Precondition Failed",
        413 => "Content Too Large",
        421 => "Misdirected Request",
        429 => "Too Many Requests",
        431 => "Request Header Fields Too Large",
        503 => "Service Unavailable",
        _ => "Internal Server Error",
    };
    let hint = match status {
        401 => "WWW-Authenticate: Bearer\r\n",
        405 => "Allow: GET, HEAD\r\n",
        429 => "Retry-After: 1\r\n",
        _ => "",
    };
    // Without `Vary`, a cache could serve one origin's response to another.
    let origin = allowed_origin
        .map(|origin| format!("Access-Control-Allow-Origin: {origin}\r\nVary: Origin\r\n"))
        .unwrap_or_default();
    let connection = if keep_alive { "keep-alive" } else { "close" };
    // Metrics and HTML pages contain no text from clients.
    let body = match *content_type {
        JSON => text::json(body),
        TEXT => Cow::Owned(text::lines(body)),
        _ => Cow::Borrowed(body.as_str()),
    };
    let length = body.len();
    let mut response = format!(
        "HTTP/1.1 {status} {reason}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\n\
         {hint}{origin}Connection: {connection}\r\n\r\n"
    )
    .into_bytes();
    if method != Method::Head {
        response.extend_from_slice(body.as_bytes());
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_read_from_any_split() {
        let request = b"GET /metrics?x=1 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\nrest";
        let head_bytes = request.len() - 4;
        for cut in 0..head_bytes {
            assert_eq!(parse(&request[..cut]), Parsed::Incomplete, "{cut}");
        }
        let (path, query, host) = ("/metrics".to_owned(), "x=1".to_owned(), Some(b"a".to_vec()));
        let (method, keep_alive, origin, from_browser) = (Method::Get, false, None, true);
        let whole = Parsed::Request(Request {
            method,
            path,
            query,
            keep_alive,
            head_bytes,
            body: Vec::new(),
            host,
            origin,
            from_browser,
            from_other_site: true,
            bearer: None,
            accept: Vec::new(),
        });
        assert_eq!(parse(request), whole);
    }

    #[test]
    fn an_answer_has_a_body_of_a_known_and_bounded_length() {
        let post =
            |rest: &str| parse(format!("POST /base{PATH_WITH_BODY}?key=k HTTP/1.1\r\n{rest}").as_bytes());
        assert_eq!(post("Content-Length: 3\r\n\r\nye"), Parsed::Incomplete);
        let parsed = post("Content-Length: 3\r\n\r\nyesGET");
        assert!(matches!(&parsed, Parsed::Request(request) if request.body == b"yes"), "{parsed:?}");
        for (headers, status) in [
            (&*format!("Content-Length: {}", BODY_BYTES_MAX + 1), 413),
            ("Content-Length: +3", 413),
            ("Transfer-Encoding: chunked", 413),
            ("Content-Length: 0\r\nContent-Length: 3", 400),
        ] {
            assert_eq!(post(&format!("{headers}\r\n\r\nyes")), Parsed::Bad(status), "{headers}");
        }
    }

    #[test]
    fn a_target_may_name_the_server_too() {
        let parsed = parse(b"GET http://a:8222/varz?x=1 HTTP/1.1\r\nHost: a\r\n\r\n");
        let Parsed::Request(Request { path, query, .. }) = parsed else { panic!("{parsed:?}") };
        assert_eq!((path.as_str(), query.as_str()), ("/varz", "x=1"));
    }

    #[test]
    fn a_connection_is_kept_as_its_version_and_header_ask() {
        for (line, kept) in [
            ("HTTP/1.1\r\n", true),
            ("HTTP/1.1\r\nConnection: Keep-Alive, Close\r\n", false),
            ("HTTP/1.0\r\n", false),
            ("HTTP/1.0\r\nconnection: keep-alive\r\n", true),
        ] {
            let parsed = parse(format!("GET / {line}\r\n").as_bytes());
            assert!(
                matches!(parsed, Parsed::Request(Request { keep_alive, .. }) if keep_alive == kept),
                "{line}"
            );
        }
    }

    #[test]
    fn the_answer_to_head_has_no_body_but_its_length() {
        let answer = (200, "text/plain", "ok\n".to_owned());
        let text = String::from_utf8(response(&answer, Method::Head, true, None)).expect("ASCII");
        assert!(text.contains("Content-Length: 3\r\n") && text.ends_with("\r\n\r\n"), "{text}");
    }

    #[test]
    fn garbage_bodies_and_endless_heads_are_refused() {
        assert_eq!(parse(b"\x16\x03\x01\x02\x00"), Parsed::Bad(400));
        assert_eq!(parse(b"GET / HTTP/1.1\r\nHost: a\r\nhost: b\r\n\r\n"), Parsed::Bad(400));
        assert_eq!(parse(b"POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\nhello"), Parsed::Bad(413));
        let mut endless = b"GET / HTTP/1.1\r\nX: ".to_vec();
        endless.resize(HEAD_BYTES_MAX, b'x');
        assert_eq!(parse(&endless), Parsed::Bad(431));
        let many = format!("GET / HTTP/1.1\r\n{}\r\n", "A: b\r\n".repeat(HEADERS_MAX + 1));
        assert_eq!(parse(many.as_bytes()), Parsed::Bad(431));
    }
}
