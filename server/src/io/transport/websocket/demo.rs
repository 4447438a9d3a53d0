//! Serves the browser client and its demo page.

use ringbolt_protocol::websocket::upgrade::Request;

const FILES: [(&str, &str, &str); 4] = [
    ("/demo", "text/html", include_str!("../../../../web/demo.html")),
    ("/demo.css", "text/css", include_str!("../../../../web/demo.css")),
    ("/demo.js", "text/javascript", include_str!("../../../../web/demo.js")),
    ("/ringbolt.js", "text/javascript", include_str!("../../../../web/ringbolt.js")),
];

/// The HTTP response, if the request is for one of the files.
pub(super) fn answer(request: &Request<'_>) -> Option<String> {
    let is_for_a_file = request.method == "GET" && request.value("Upgrade").is_none();
    let (_, kind, text) = FILES.iter().find(|(path, ..)| is_for_a_file && *path == request.path)?;
    Some(format!(
        "HTTP/1.1 200 OK\r\nContent-Type: {kind}; charset=utf-8\r\nContent-Length: {}\r\n\
         Content-Security-Policy: default-src 'self'; frame-ancestors 'none'\r\n\
         X-Content-Type-Options: nosniff\r\nCache-Control: no-cache\r\nConnection: close\r\n\r\n{text}",
        text.len()
    ))
}
