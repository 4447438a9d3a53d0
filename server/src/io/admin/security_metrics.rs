//! Process-wide metrics for TLS, authentication, the audit log and the admin API.

use crate::config::Listener;
use crate::io::channels::control::ControlChannels;
use crate::io::transport::tls::TlsAcceptors;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

#[derive(Default, Debug)]
pub struct SecurityMetrics {
    pub acceptors: TlsAcceptors,
    pub control: Arc<ControlChannels>,
    /// By listener.
    pub open: [AtomicBool; Listener::ALL.len()],
    pub refused: AtomicU64,
}

impl Collector for SecurityMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> std::fmt::Result {
        let open = self.open.each_ref().map(|open| Some(open.load(Ordering::Relaxed).into()));
        let ends = Listener::ALL.map(|listener| self.acceptors.not_after_seconds(listener));
        for (name, help, values) in [
            ("listener_open", "1 if the listener accepts unauthenticated clients from other hosts", open),
            ("tls_certificate_not_after_seconds", "Earliest certificate expiry as a Unix timestamp", ends),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (listener, value) in Listener::ALL.into_iter().zip(values) {
                let Some(value) = value else { continue };
                ConstGauge::<i64>::new(value)
                    .encode(metric.encode_family(&[("listener", listener.key())])?)?;
            }
        }
        let gauges = [
            ("grants", "Connections authenticated by a JWT, an auth callout or an OIDC provider"),
            ("logins_waiting", "Logins waiting for an auth callout, an account resolver or a shard"),
        ];
        for ((name, help), count) in gauges.into_iter().zip(&self.control.counts) {
            ConstGauge::new(count.load(Ordering::Relaxed) as i64).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Gauge,
            )?)?;
        }
        let load = |count: &AtomicU64| count.load(Ordering::Relaxed);
        for (name, help, count) in [
            (
                "audit_lost",
                "Events that could not be written to the audit log",
                load(&self.control.audit_lost),
            ),
            (
                "system_events_lost",
                "Events that could not be published to the system account",
                load(&self.control.events_lost),
            ),
            ("spans_exported", "Spans that the OTLP collector accepted", load(&self.control.spans_exported)),
            (
                "spans_lost",
                "Spans dropped by a full queue or a failed export",
                load(&self.control.spans_lost),
            ),
            ("tls_watch_failures", "Times changed TLS files could not be loaded", self.acceptors.failures()),
            ("admin_refused", "Admin API requests rejected with status 401, 403 or 429", load(&self.refused)),
        ] {
            ConstCounter::new(count).encode(encoder.encode_descriptor(
                name,
                help,
                None,
                MetricType::Counter,
            )?)?;
        }
        Ok(())
    }
}
