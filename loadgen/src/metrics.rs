//! Reads the metrics of ringbolt-server.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(10);
/// 128 shards write about 4 MiB.
const PAGE_BYTES_MAX: u64 = 64 << 20;

/// One scrape, in the text format of Prometheus.
pub struct Metrics(String);

impl Metrics {
    pub fn read(admin: SocketAddr) -> Result<Metrics, String> {
        let page = get(admin).map_err(|error| format!("cannot read http://{admin}/metrics: {error}"))?;
        match page.split(' ').nth(1) {
            Some("200") => Ok(Metrics(page)),
            Some("401" | "403") => Err(format!("http://{admin}/metrics needs credentials")),
            _ => Err(format!("http://{admin}/metrics has no metrics: name the server's admin listener")),
        }
    }

    /// The values of the series whose labels include the text `label`, in the order of the shards.
    pub fn values(&self, name: &str, label: &str) -> Vec<f64> {
        let is_wanted = |line: &&str| line.split([' ', '{']).next() == Some(name) && line.contains(label);
        let values =
            self.0.lines().filter(is_wanted).filter_map(|line| line.rsplit(' ').next()?.parse().ok());
        values.filter(|value: &f64| value.is_finite()).collect()
    }

    pub fn sum(&self, name: &str) -> Result<f64, String> {
        let sum = self.values(name, "").into_iter().reduce(|sum, value| sum + value);
        sum.ok_or_else(|| format!("/metrics has no {name}"))
    }
}

fn get(admin: SocketAddr) -> io::Result<String> {
    let (mut socket, mut page) = (TcpStream::connect_timeout(&admin, PATIENCE)?, Vec::new());
    socket.set_read_timeout(Some(PATIENCE))?;
    let request = format!("GET /metrics HTTP/1.1\r\nHost: {admin}\r\nConnection: close\r\n\r\n");
    socket.write_all(request.as_bytes())?;
    socket.take(PAGE_BYTES_MAX).read_to_end(&mut page)?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}
