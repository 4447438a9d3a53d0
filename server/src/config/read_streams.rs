//! Reads the settings of streams.

use super::parse::{Reader, YES_OR_NO};
use super::{Labels, Links, StreamSettings};
use ringbolt_streams::{BatchLimits, ClusterSettings, Settings, SyncPolicy};

pub(super) fn streams(read: &mut Reader<'_>, links: &Links) -> Option<StreamSettings> {
    let sync = match read.text("streams_sync").as_str() {
        time if time.starts_with(|letter: char| letter.is_ascii_digit()) => {
            SyncPolicy::Every(read.duration("streams_sync"))
        }
        "os" => SyncPolicy::Os,
        "always" => SyncPolicy::Always,
        other => {
            read.fail("streams_sync", format!("'{other}' is not valid: write always, a time like 2s, or os"));
            SyncPolicy::Always
        }
    };
    let domain = read.text("streams_domain");
    if domain.len() > 255 || domain.contains(|letter: char| letter <= ' ' || ".*>\"\\".contains(letter)) {
        read.fail(
            "streams_domain",
            format!("'{domain}' is not a valid domain: write a single subject token"),
        );
    }
    let stored_bytes_max = ["streams_memory_bytes_max", "streams_file_bytes_max"]
        .map(|key| (read.text(key) != "auto").then(|| read.size(key, 0, i64::MAX as usize) as u64));
    let [ack_pending_max, request_batch_max] = ["streams_ack_pending_max", "streams_request_batch_max"]
        .map(|key| Some(read.count(key, 0, i64::MAX as usize) as i64).filter(|&most| most > 0));
    let window = "streams_duplicate_window_max";
    let rules = Settings {
        domain,
        sync,
        strict: read.choice("streams_strict", YES_OR_NO),
        stored_bytes_max,
        keeps_letters: read.choice("dead_letters", &[("memory", false), ("stream", true)]),
        ack_pending_max,
        request_batch_max,
        duplicate_window_max: read.is_said(window).then(|| read.duration(window) as i64),
        ..Settings::default()
    };
    if rules.keeps_letters && read.path("streams_directory").is_none() {
        read.fail("dead_letters", "'stream' requires streams: set streams_directory".to_owned());
    }
    let batch_limits = read.batch_limits();
    let cluster = read.stream_cluster(links);
    let directory = read.path("streams_directory")?;
    if read.path("capture_directory").is_some() {
        let message = "captures do not work with streams: unset this setting or streams_directory";
        read.fail("capture_directory", message.to_owned());
    }
    Some(StreamSettings { directory, rules, batch_limits, cluster, keys: read.stream_keys() })
}

impl Reader<'_> {
    fn batch_limits(&mut self) -> BatchLimits {
        let most = i32::MAX as usize;
        BatchLimits {
            messages_max: self.count("streams_batch_messages_max", 1, most) as u64,
            per_stream_max: self.count("streams_batches_per_stream_max", 1, most),
            per_shard_max: self.count("streams_batches_per_shard_max", 1, most),
            timeout_nanos: self.duration("streams_batch_timeout"),
        }
    }

    fn stream_cluster(&mut self, links: &Links) -> Option<ClusterSettings> {
        let mut cluster = ClusterSettings::default();
        cluster.name.clone_from(&links.settings.cluster_name);
        Labels { tags: cluster.tags, zone: cluster.zone } = self.labels();
        cluster.unique_tag = self.text("cluster_unique_tag").trim().to_lowercase();
        cluster.election_nanos = self.duration("cluster_election_timeout");
        if !(100_000_000..=60_000_000_000).contains(&cluster.election_nanos) {
            self.fail("cluster_election_timeout", "must be between 100ms and 1m".to_owned());
        }
        cluster.catch_up_rate = self.size("cluster_catch_up_rate", 1 << 20, 1 << 40) as u64;
        let is_shared = self.choice("cluster_streams", &[("shared", true), ("local", false)]);
        links.cluster.and(self.path("streams_directory")).filter(|_| is_shared)?;
        if self.is_default("name") || self.text("name").is_empty() {
            let message = "clustered streams need a unique server name: set name (server_name in nats.conf)";
            self.fail("cluster", message.to_owned());
        }
        if cluster.name.is_empty() {
            let message =
                "clustered streams need a cluster name: set cluster_name (cluster.name in nats.conf)";
            self.fail("cluster", message.to_owned());
        }
        if links.discovery.is_enabled() && links.settings.routes.as_ref()?.expected_nodes < 2 {
            let message = "is required with discovery: set the number of nodes that the cluster starts with";
            self.fail("cluster_expected_nodes", message.to_owned());
        }
        Some(cluster)
    }

    pub(super) fn labels(&mut self) -> Labels {
        let tags: Vec<String> = self.list("server_tags").iter().map(|tag| tag.to_lowercase()).collect();
        let zone = self.text("zone");
        let tagged = tags.iter().find_map(|tag| tag.strip_prefix("az:").or(tag.strip_prefix("zone:")));
        Labels { zone: if zone.is_empty() { tagged.unwrap_or_default().to_owned() } else { zone }, tags }
    }
}
