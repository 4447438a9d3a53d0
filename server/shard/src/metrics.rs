//! A shard's counters: plain numbers that only the shard writes. The I/O layer copies them out.

pub mod subject_counts;

use subject_counts::SubjectCounts;

/// The Prometheus metric type.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Counter,
    Gauge,
}

/// How one counter is published.
#[derive(Clone, Copy, Debug)]
pub struct Description {
    /// Metric name without the `ringbolt_` prefix and the `_total` suffix of counters.
    pub name: &'static str,
    pub kind: Kind,
    /// Value of the `reason` label, if the metric is split by reason.
    pub reason: Option<&'static str>,
    /// Describes the whole metric, not one reason.
    pub help: &'static str,
}

/// Rows have the form `Kind "name", "Help." => Variant;`. A metric with a `reason` label lists
/// `Variant by "reason": "Meaning."` for each value.
macro_rules! counters {
    ($($topic:literal { $(
        $kind:ident $name:literal, $help:literal =>
            $($variant:ident $(by $reason:literal: $meaning:literal)?),+;
    )* })*) => {
        /// One number a shard keeps.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[repr(usize)]
        pub enum Counter { $($($($variant,)+)*)* }

        impl Counter {
            pub const ALL: &'static [Counter] = &[$($($(Counter::$variant,)+)*)*];
            pub const COUNT: usize = Counter::ALL.len();

            pub fn description(self) -> Description {
                match self { $($($(Counter::$variant => Description {
                    name: $name,
                    kind: Kind::$kind,
                    reason: counters!(@optional $($reason)?),
                    help: $help,
                },)+)*)* }
            }

            /// The heading of this metric in the reference.
            pub fn topic(self) -> &'static str {
                match self { $($($(Counter::$variant => $topic,)+)*)* }
            }

            /// The meaning of this counter's `reason` label, if it has one.
            pub fn reason_help(self) -> Option<&'static str> {
                match self { $($($(Counter::$variant => counters!(@optional $($meaning)?),)+)*)* }
            }
        }
    };
    (@optional) => { None };
    (@optional $text:literal) => { Some($text) };
}

counters! {
    "Connections" {
        Gauge "connections", "Open client connections." => Connections;
        Gauge "connections_on_packet_cpu",
            "Open TCP connections whose first packets were received on the core of their shard. A server \
             with one shard, or with `connection_placement = \"hash\"`, counts none."
            => ConnectionsOnPacketCpu;
        Gauge "connections_off_packet_cpu",
            "The same for connections whose first packets were received on another CPU."
            => ConnectionsOffPacketCpu;
        Counter "connections_handed_over",
            "Connections that the shard accepted and gave to another shard." => ConnectionsHandedOver;
        Gauge "mqtt_connections", "Open MQTT connections." => MqttConnections;
        Counter "mqtt_takeovers", "MQTT connections closed by a login with their client id." => MqttTakeovers;
        Counter "mqtt_store_failures",
            "Requests that the MQTT store refused or did not answer in time." => MqttStoreFailures;
        Gauge "shm_connections", "Connections that have shared memory." => ShmConnections;
        Counter "shm_declined", "Requests for shared memory that the server declined." => ShmDeclined;
        Counter "shm_wakeups",
            "Wake-ups sent and received because one end of a shared-memory connection was not polling."
            => ShmWakeups;
        Counter "connections_opened", "Client connections accepted." => ConnectionsOpened;
        Counter "connections_refused",
            "Connections refused because of a connection limit, shutdown, a lack of file descriptors or a \
             timeout before the peer address was known." => ConnectionsRefused;
        Counter "connections_closed", "Client connections closed, by reason." =>
            ConnectionsClosedClient by "client": "The client closed the connection.",
            ConnectionsClosedProtocolError by "protocol_error": "The client violated the protocol.",
            ConnectionsClosedSlowConsumer by "slow_consumer":
                "The client did not read its messages fast enough.",
            ConnectionsClosedStale by "stale": "The client did not answer pings.",
            ConnectionsClosedHelloTimeout by "hello_timeout":
                "The client did not log in within `hello_timeout`.",
            ConnectionsClosedUnadmittedBytes by "unadmitted_bytes":
                "The client sent too much data before logging in.",
            ConnectionsClosedMemory by "memory": "The shard needed the memory that the client held.",
            ConnectionsClosedShutdown by "shutdown": "The server was shutting down.",
            ConnectionsClosedLimit by "limit":
                "A limit on connections, subscriptions, handshakes or payload size was exceeded.",
            ConnectionsClosedError by "error": "A socket operation failed.",
            ConnectionsClosedAuthorization by "authorization": "Authentication or authorization failed.",
            ConnectionsClosedExpired by "expired": "The user's or the account's credentials expired.",
            ConnectionsClosedRevoked by "revoked": "The client's credentials were revoked.",
            ConnectionsClosedKicked by "kicked": "An administrator disconnected the client.",
            ConnectionsClosedRate by "rate": "The client exceeded a rate limit with the `close` policy.",
            ConnectionsClosedTls by "tls_handshake": "The TLS handshake failed.";
        Counter "limited", "Connections rejected by the connection limiter, by the limit reached." =>
            LimitedRate by "rate": "`connections_per_second_max` was reached.",
            LimitedAddressRate by "address_rate": "`address_connections_per_second_max` was reached.",
            LimitedAddressConnections by "address_connections": "`address_connections_max` was reached.",
            LimitedAddressUnadmitted by "address_unadmitted": "`address_unadmitted_max` was reached.",
            LimitedAddressFailures by "address_failures": "`address_failures_per_minute_max` was reached.",
            LimitedUnadmitted by "unadmitted": "An unauthenticated connection was evicted for a new one.",
            LimitedAudit by "audit": "The audit log was behind and `audit_full` is `refuse`.",
            LimitedProxyHeader by "proxy_header": "A proxy did not send a valid PROXY header in time.";
        Gauge "unadmitted_connections",
            "Connections from untrusted addresses that have not logged in yet." => Unadmitted;
    }
    "TLS, authentication and rate limits" {
        Counter "tls_handshakes", "Completed TLS handshakes." => TlsHandshakes;
        Counter "tls_failures",
            "Connections closed because of a TLS error during or after the handshake." => TlsFailures;
        Gauge "tls_handshakes_waiting", "TLS handshakes queued for processing." => TlsHandshakesWaiting;
        Counter "logins", "Login attempts, by result." =>
            LoginsAccepted by "accepted": "The login succeeded.",
            LoginsRefused by "refused": "The login was rejected.";
        Gauge "offload_waiting", "Credential checks queued for a worker thread, by kind." =>
            OffloadWaitingPasswordHash by "password_hash": "bcrypt password checks.",
            OffloadWaitingSignature by "signature": "Signature checks.";
        Counter "offload_refused",
            "Logins rejected because the shard's queue of credential checks was full, by kind." =>
            OffloadRefusedPasswordHash by "password_hash": "bcrypt password checks.",
            OffloadRefusedSignature by "signature": "Signature checks.";
        Counter "permission_violations",
            "Publishes and subscriptions denied by permissions." => PermissionViolations;
        Counter "rate_exceeded", "Operations that exceeded a rate limit, by the scope of the limit." =>
            RateConnection by "connection": "The per-connection limit.",
            RateUser by "user": "The per-user limit.",
            RateAccount by "account": "The per-account limit.",
            RateServer by "server": "The server-wide limit.";
        Counter "system_requests", "Requests to the server's `$SYS` services." => SystemRequests;
        Counter "system_requests_dropped",
            "`$SYS` requests dropped because they were too large or too many were pending."
            => SystemRequestsDropped;
        Counter "message_traces", "Message trace reports published." => Traces;
        Counter "message_traces_dropped", "Trace reports dropped for their size or for lack of memory."
            => TracesDropped;
    }
    "Subscriptions" {
        Gauge "subscriptions", "Active subscriptions." => Subscriptions;
        Counter "subscriptions_made", "Subscriptions created." => SubscriptionsMade;
        Gauge "interned_subjects", "Subjects interned by native connections." => InternedSubjects;
        Gauge "subjects_cached", "Subjects in the subject cache." => SubjectsCached;
        Counter "route_cache_hits",
            "Messages whose matching subscriptions were found in the subject cache." => RouteCacheHits;
        Counter "route_cache_misses",
            "Times the matching subscriptions of a subject had to be computed." => RouteCacheMisses;
        Counter "route_receivers",
            "Subscriptions and queue groups matched, summed over all cache misses." => RouteReceivers;
        Gauge "route_receivers_max",
            "Most subscriptions and queue groups that one subject has matched." => RouteReceiversMax;
    }
    "Messages" {
        Counter "messages_in", "Messages published by clients." => MessagesIn;
        Counter "messages_out", "Messages queued for delivery to clients." => MessagesOut;
        Counter "message_bytes_in", "Header and payload bytes published by clients." => MessageBytesIn;
        Counter "message_bytes_out",
            "Header and payload bytes queued for delivery to clients." => MessageBytesOut;
        Counter "bytes_in", "Bytes received from clients." => BytesIn;
        Counter "bytes_out", "Bytes passed to the kernel for sending to clients." => BytesOut;
        Counter "messages_dropped", "Messages dropped, by reason." =>
            DropsSlowConsumerOldest by "slow_consumer_oldest":
                "A queued message was dropped from a full outbox.",
            DropsSlowConsumerNewest by "slow_consumer_newest": "A new message did not fit in a full outbox.",
            DropsOutboxHardLimit by "outbox_hard_limit":
                "An outbox reached its hard limit although its publishers were paused.",
            DropsConnectionEnded by "connection_ended": "The connection closed with messages still queued.",
            DropsMeshFull by "mesh_full": "The queue to another shard was full.",
            DropsNativeLimits by "native_limits":
                "The message cannot be represented in the subscriber's native protocol.",
            DropsMqttLimits by "mqtt_limits":
                "The subject is not valid as an MQTT topic, or the packet exceeds the client's limit.",
            DropsMqttQueue by "mqtt_queue":
                "An MQTT queue lost a stored message, as `mqtt_queue_full` or `mqtt_queued_max` asks.",
            DropsMqttCopies by "mqtt_copies":
                "The MQTT store of another server did not take a message whose publisher had not waited.",
            DropsStreamReceivers by "stream_receivers":
                "A consumer's delivery subject matched more than 256 subscriptions on one shard.",
            DropsNoQueueMember by "no_queue_member":
                "No member of the queue group was left or permitted to receive the message.",
            DropsLink by "link":
                "A link to a server closed, or its permissions, accounts or limits excluded the message.",
            DropsMapping by "mapping": "A subject mapping simulated loss, or its result was not usable.",
            DropsExpired by "expired": "The message's deadline passed.",
            DropsWorkFull by "work_full": "Ack groups reached `pending` or `work_bytes_max`.",
            DropsEmergency by "emergency": "The shard was under memory pressure.",
            DropsAccountRemoved by "account_removed": "The message's account was removed.",
            DropsRate by "rate": "The publisher exceeded a rate limit with the `drop` policy.",
            DropsDraining by "draining": "The message was published during shutdown.";
        Gauge "publishers_paused",
            "Publishers currently paused because a subscriber or another shard is not keeping up."
            => PublishersPaused;
        Counter "publisher_pauses", "Times a publisher was paused by backpressure." => PublisherPauses;
    }
    "Requests" {
        Gauge "requests_watched",
            "Tracked calls to agents and requests with a deadline or reply count." => RequestsWatched;
        Counter "requests_unwatched",
            "Requests not tracked because too many were pending. All their replies are delivered."
            => RequestsUnwatched;
        Counter "replies_late",
            "Replies dropped because the deadline had passed or enough replies had arrived." => RepliesLate;
        Counter "no_responders", "Requests that had no subscriber." => NoResponders;
    }
    "Ack groups and dead letters" {
        Gauge "work_messages", "Unacknowledged messages held by ack groups." => WorkMessages;
        Gauge "work_in_flight",
            "Ack group messages delivered to a member and not yet acknowledged." => WorkInFlight;
        Gauge "work_bytes",
            "Bytes counted against `work_bytes_max`: unacknowledged messages, plus group state over 64 KiB."
            => WorkBytes;
        Gauge "work_bytes_max", "The shard's effective `work_bytes_max`." => WorkBytesMax;
        Counter "duplicates",
            "Messages that an ack group dropped because of a repeated message ID." => Duplicates;
        Counter "redeliveries", "Ack group messages delivered again." => Redeliveries;
        Counter "work_hand_overs", "Waiting ack group messages taken over by a member with a free slot." =>
            WorkHandOvers;
        Counter "acknowledgements", "Acknowledgements received from ack group members, by kind." =>
            AcknowledgementsAck by "ack": "The message was processed.",
            AcknowledgementsNak by "nak": "The member asked for redelivery.",
            AcknowledgementsProgress by "progress": "The member asked for more time.",
            AcknowledgementsTerm by "term": "The member rejected the message permanently.",
            AcknowledgementsStray by "stray": "The acknowledgement matched no pending delivery.";
        Counter "breaker_changes", "Circuit breaker state changes of ack group members." => BreakerChanges;
        Counter "dead_letters", "Messages dead-lettered, by reason." =>
            DeadLettersExhausted by "exhausted": "The maximum number of deliveries was reached.",
            DeadLettersExpired by "expired": "The message's deadline passed.",
            DeadLettersRejected by "rejected": "A member sent `+TERM`.",
            DeadLettersUnroutable by "unroutable":
                "The message had no subscriber and its `Ringbolt-Unroutable` header asked for a dead \
                 letter, or its replay found no way to a member.",
            DeadLettersPoison by "poison": "Too many different members failed to process the message.";
        Gauge "dead_letters_kept", "Dead letters held in memory." => DeadLettersKept;
        Gauge "dead_letters_bytes", "Size of the dead letters held in memory." => DeadLettersBytes;
        Counter "dead_letters_forgotten", "Dead letters discarded for lack of space." => DeadLettersForgotten;
        Counter "dead_letters_replayed", "Dead letters published again by a replay." => DeadLettersReplayed;
    }
    "Routes, gateways and leaf nodes" {
        Gauge "routes", "Established route connections." => Routes;
        Gauge "leaves", "Established leaf node connections." => Leaves;
        Gauge "gateways_outbound", "Established gateways to other clusters." => GatewaysOutbound;
        Gauge "gateways_inbound", "Established gateways from servers of other clusters." => GatewaysInbound;
        Gauge "remote_streams", "Streams of other clusters that this server knows." => RemoteStreams;
        Gauge "remote_streams_unreachable", "Those whose cluster has no gateway now."
            => RemoteStreamsUnreachable;
        Gauge "stream_conflicts", "Streams that share a name or a subject with another cluster's."
            => StreamConflicts;
        Gauge "link_interest", "Subscriptions that peers have announced." => LinkInterest;
        Counter "link_messages_in", "Messages received from other servers." => LinkMessagesIn;
        Counter "link_messages_out", "Messages queued for other servers." => LinkMessagesOut;
        Counter "link_bytes_in", "Payload bytes received from other servers." => LinkBytesIn;
        Counter "link_bytes_out", "Payload bytes queued for other servers." => LinkBytesOut;
        Counter "link_dials", "Attempts to connect to another server." => LinkDials;
        Counter "links_established", "Links that completed their handshake." => LinksEstablished;
        Counter "links_lost", "Established links that closed." => LinksLost;
        Counter "links_refused", "Links that this server closed because of an error." => LinksRefused;
    }
    "Agent registry" {
        Gauge "registry_agents", "Agents that are registered with this server." => RegistryAgents;
        Gauge "registry_peer_agents", "Agents that this server knows from its peers." => RegistryPeerAgents;
        Gauge "registry_bytes", "Approximate memory of the agent registry." => RegistryBytes;
        Counter "registry_requests", "Requests to the agent registry, including calls." => RegistryRequests;
        Counter "registry_refusals", "Requests to the agent registry that failed." => RegistryRefusals;
        Counter "registry_calls", "Calls by capability that were passed to an agent." => RegistryCalls;
        Counter "registry_errors", "Calls that an agent answered with an error." => RegistryErrors;
        Counter "registry_expired", "Agents that were removed because their TTL ran out." => RegistryExpired;
    }
    "Streams" {
        Gauge "streams", "Streams owned by the shard." => Streams;
        Gauge "stream_consumers", "Stream consumers." => StreamConsumers;
        Gauge "stream_messages", "Messages stored in streams." => StreamMessages;
        Gauge "stream_bytes", "Size of stored messages as counted against stream limits, by storage type." =>
            StreamBytesMemory by "memory": "Memory streams.",
            StreamBytesFile by "file": "File streams.";
        Gauge "stream_messages_lost", "Stored messages known to be damaged on disk." => StreamMessagesLost;
        Counter "stream_flushes", "Flushes (writes and syncs) of the stream log." => StreamFlushes;
        Counter "stream_flush_nanoseconds", "Total duration of stream log flushes." => StreamFlushNanos;
        Counter "stream_checkpoints", "Completed checkpoints." => StreamCheckpoints;
        Gauge "stream_checkpointing", "Checkpoints in progress." => StreamCheckpointing;
        Counter "stream_cold_reads",
            "Message chunks read from disk because they were not cached." => StreamColdReads;
        Gauge "stream_volumes_full",
            "Volumes that reject messages because the disk is full." => StreamVolumesFull;
        Gauge "stream_volumes_failed",
            "Volumes that are read-only after a disk error or corruption." => StreamVolumesFailed;
        Gauge "stream_task_memory_full",
            "1 while the shard refuses new tasks, because unfinished ones need the rest of the memory."
            => StreamTaskMemoryFull;
        Counter "stream_dead_letters",
            "Dead letters sent by consumers and durable groups, including repeats but not those of tasks."
            => StreamDeadLetters;
        Gauge "stream_dead_letters_full",
            "Streams of dead letters led here that are over 80% full and have no unroutable messages to \
             remove."
            => StreamDeadLettersFull;
        Counter "stream_dead_letters_refused",
            "Times that a consumer, a durable group or a queue of tasks has had to repeat a dead letter."
            => StreamDeadLettersRefused;
        Counter "stream_refusals",
            "Stream publishes and API requests rejected by a server or account limit, or by permissions on \
             a transformed subject." => StreamRefusals;
        Counter "stream_disk_faults", "Disk operations that failed or found corruption." => StreamDiskFaults;
        Counter "stream_clock_steps",
            "Large backward jumps of the system clock detected by streams." => StreamClockSteps;
    }
    "Clustered streams" {
        Gauge "cluster_started",
            "1 once the shard has stopped waiting for the metadata and accepts clients." => ClusterStarted;
        Gauge "cluster_nodes", "Nodes in the metadata." => ClusterNodes;
        Gauge "cluster_nodes_down", "Nodes that the failure detector has declared down." => ClusterNodesDown;
        Gauge "cluster_nodes_unhealthy", "Nodes that are up but unhealthy." => ClusterNodesUnhealthy;
        Gauge "cluster_metadata_current",
            "1 if this node's metadata is current and has a leader." => ClusterMetadataCurrent;
        Gauge "cluster_metadata_leader", "1 if this node leads the metadata." => ClusterMetadataLeader;
        Gauge "cluster_replicas", "Stream replicas on the shard." => ClusterReplicas;
        Gauge "cluster_leaders", "Replicas that lead their stream." => ClusterLeaders;
        Gauge "cluster_leaderless", "Replicas that know no leader." => ClusterLeaderless;
        Gauge "cluster_quiesced", "Idle replicas that exchange no heartbeats." => ClusterQuiesced;
        Gauge "cluster_catching_up",
            "Replicas that are being copied from their leader." => ClusterCatchingUp;
        Gauge "cluster_under_replicated",
            "Streams led here that have fewer current replicas than configured." => ClusterUnderReplicated;
        Gauge "cluster_replicas_missing",
            "Replicas that this node should have and that are absent or behind." => ClusterReplicasMissing;
        Gauge "cluster_streams_lost",
            "Streams whose only replica was in an earlier store of this node." => ClusterStreamsLost;
        Gauge "cluster_unsupported",
            "Records and recent frames that this version of the server cannot decode." => ClusterUnsupported;
        Gauge "cluster_node_problems", "1 for each problem of this node while it is unhealthy." =>
            ProblemDiskFailed by "disk_failed": "A volume is read-only after a disk failure.",
            ProblemDiskFull by "disk_full": "The disk is full.",
            ProblemDiskStalled by "disk_stalled": "A write of the log takes over a second.",
            ProblemStorageLimit by "storage_limit": "Streams have reached the node's storage limit.",
            ProblemMemoryFull by "memory_full": "The node has reached its memory limit.",
            ProblemBrokenLinks by "broken_links": "The links to most nodes delay or drop large packets.",
            ProblemNoProgress by "no_progress": "A leader gave way because it could not commit.",
            ProblemWrongClock by "wrong_clock": "The clock differs from the majority's.",
            ProblemUnsupported by "unsupported": "This version cannot decode what other nodes send.",
            ProblemRemoved by "removed": "The node was removed from the cluster.",
            ProblemLagging by "lagging": "Replicas are catching up or behind their leaders.",
            ProblemLongQueues by "long_queues": "More than 256 MiB are queued for sending.",
            ProblemShardStalled by "shard_stalled": "A shard has not responded for two seconds.",
            ProblemCutLink by "cut_link": "The node cannot reach a node that others reach.";
        Counter "cluster_elections_won", "Elections won." => ClusterElectionsWon;
        Counter "cluster_catch_ups", "Replica copies from a leader." => ClusterCatchUps;
        Counter "cluster_forwarded",
            "Messages and requests forwarded to a leader on another node." => ClusterForwarded;
        Counter "cluster_refused_without_leader",
            "Messages and requests refused for lack of a leader." => ClusterRefusedWithoutLeader;
        Counter "cluster_invalid_frames",
            "Invalid frames received from other nodes." => ClusterInvalidFrames;
        Gauge "cluster_channels",
            "Connections on which the shard sends frames to other nodes." => ClusterChannels;
        Counter "cluster_bytes_in", "Bytes of frames received from other nodes." => ClusterBytesIn;
        Counter "cluster_bytes_out", "Bytes of frames queued for other nodes." => ClusterBytesOut;
        Counter "cluster_frames_dropped",
            "Frames dropped because a node was unreachable or too slow." => ClusterFramesDropped;
    }
    "Memory" {
        Gauge "memory_bytes", "Accounted memory, by use. The sum determines memory pressure." =>
            OutboxBytes by "outboxes": "Messages queued for clients.",
            MemoryWork by "work": "Ack group messages, groups without members, dead letters and message IDs.",
            MemoryBegun by "begun": "Partially received messages.",
            MemoryDeferred by "deferred": "Client input and large fan-outs deferred to a later turn.",
            MemoryGathered by "gathered": "Space reserved for large messages that are being received.",
            MemoryInterest by "interest": "Subscriptions and queue groups, including those of other shards.",
            MemoryRequests by "requests": "Tracked requests.",
            MemoryStreams by "streams": "Streams, consumers and the message cache.",
            MemoryConnections by "connections": "Connection state and interned subjects.",
            MemorySubjects by "subjects": "The subject cache and its match sets.";
        Gauge "layers_bytes",
            "Memory used by TLS and WebSocket for partial input and pending output." => LayersBytes;
        Gauge "shm_bytes", "Memory shared with clients, limited by `shm_bytes_max`." => ShmBytes;
        Gauge "routes_bytes", "Memory used by cached match sets, excluding the subject table." => RoutesBytes;
        Gauge "messages_waiting_for_room",
            "Large messages whose reading is paused until memory is available." => MessagesWaiting;
        Gauge "emergency_level",
            "Number of priority lanes, lowest first, that drop messages because of memory pressure."
            => EmergencyLevel;
        Gauge "receive_buffers", "Receive buffers currently enabled." => ReceiveBuffers;
        Gauge "receive_buffers_free", "Receive buffers available for new input." => ReceiveBuffersFree;
        Gauge "receive_fill_bytes",
            "Current limit on the bytes read into one receive buffer." => ReceiveFillBytes;
        Counter "receive_buffer_exhausted",
            "Receives retried because no buffer was free." => ReceiveBufferExhausted;
        Gauge "outbox_bytes", "Bytes queued in outboxes." => OutboxQueuedBytes;
        Counter "buffer_pool_hits", "Outbox buffers reused from the pool." => BufferPoolHits;
        Counter "buffer_pool_misses", "Outbox buffers newly allocated." => BufferPoolMisses;
        Gauge "buffer_pool_free", "Unused outbox buffers in the pool." => BufferPoolFree;
        Gauge "memory_huge_pages", "1 if the receive buffers are in reserved huge pages." => MemoryHugePages;
    }
    "Traffic between shards" {
        Counter "mesh_messages_out", "Messages sent to other shards." => MeshMessagesOut;
        Counter "mesh_messages_in", "Messages received from other shards." => MeshMessagesIn;
        Counter "mesh_batches_out", "Batches sent to other shards." => MeshBatchesOut;
        Gauge "mesh_pending_bytes",
            "Bytes waiting for space in the queues to other shards." => MeshPendingBytes;
        Gauge "mesh_depth_batches",
            "Batches waiting for space in the queues to other shards." => MeshDepthBatches;
        Counter "doorbells", "Times the shard woke another shard." => Doorbells;
    }
    "Event loop" {
        Counter "turns", "Event-loop iterations (turns) that found work." => Turns;
        Counter "waits", "Times the shard went to sleep." => Waits;
        Counter "spins", "Event-loop iterations that found no work and did not sleep." => Spins;
        Gauge "short_turns", "1 while the shard uses short turns to favour latency." => ShortTurns;
        Counter "shortest_turns",
            "Turns run with the smallest work budget because short turns took too long." => ShortestTurns;
        Counter "messages_in_pieces",
            "Messages delivered over several turns because of a large fan-out, including messages from \
             other shards queued behind them." => MessagesInPieces;
        Counter "clients_deferred",
            "Times client input was deferred because the client or the shard had used up its work budget."
            => ClientsDeferred;
        Gauge "capturing", "1 while the shard is recording a capture." => Capturing;
        Counter "capture_bytes", "Bytes written to the shard's capture." => CaptureBytes;
    }
}

/// Upper bound of the first bucket, in nanoseconds; each further bucket doubles it.
pub const TURN_BUCKET_FIRST_NANOS: u64 = 256;
/// Buckets up to 2^30 ns, and one for the rest.
pub const TURN_BUCKETS: usize = 24;

const _: () = assert!(TURN_BUCKET_FIRST_NANOS.is_power_of_two());
const _: () = assert!(TURN_BUCKET_FIRST_NANOS << (TURN_BUCKETS - 2) == 1 << 30);

/// How long turns took, in powers of two.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct TurnHistogram {
    pub counts: [u64; TURN_BUCKETS],
    pub sum_nanos: u64,
}

impl TurnHistogram {
    #[inline]
    pub fn observe(&mut self, nanos: u64) {
        let bits = u64::BITS - (nanos.max(1) - 1).leading_zeros();
        let bucket = bits.saturating_sub(TURN_BUCKET_FIRST_NANOS.trailing_zeros()) as usize;
        let bucket = bucket.min(TURN_BUCKETS - 1);
        debug_assert!(
            TurnHistogram::bound_nanos(bucket).is_none_or(|bound| nanos <= bound),
            "the bucket holds it"
        );
        self.counts[bucket] += 1;
        self.sum_nanos += nanos;
    }

    /// Upper bound of a bucket; the last has none.
    pub fn bound_nanos(bucket: usize) -> Option<u64> {
        (bucket + 1 < TURN_BUCKETS).then(|| TURN_BUCKET_FIRST_NANOS << bucket)
    }
}

/// All numbers of one shard.
#[derive(Clone, Debug)]
pub struct Counters {
    values: [u64; Counter::COUNT],
    pub turns: TurnHistogram,
    /// Dropped messages whose subject is known, since the I/O layer last took them.
    pub drops: SubjectCounts,
}

impl Default for Counters {
    fn default() -> Counters {
        Counters {
            values: [0; Counter::COUNT],
            turns: TurnHistogram::default(),
            drops: SubjectCounts::default(),
        }
    }
}

impl Counters {
    #[inline]
    pub fn add(&mut self, counter: Counter, count: u64) {
        self.values[counter as usize] += count;
    }

    #[inline]
    pub fn set(&mut self, counter: Counter, value: u64) {
        self.values[counter as usize] = value;
    }

    pub fn get(&self, counter: Counter) -> u64 {
        self.values[counter as usize]
    }

    /// In the order of [`Counter::ALL`].
    pub fn values(&self) -> &[u64; Counter::COUNT] {
        &self.values
    }

    #[inline]
    pub fn observe_turn(&mut self, nanos: u64) {
        self.turns.observe(nanos);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_falls_into_the_smallest_bucket_that_holds_it() {
        for (nanos, bucket) in [(0, 0), (256, 0), (257, 1), (512, 1), (513, 2), (1 << 30, 22), (1 << 40, 23)]
        {
            let mut turns = TurnHistogram::default();
            turns.observe(nanos);
            assert_eq!(turns.counts.iter().position(|&count| count == 1), Some(bucket), "{nanos}");
            if let Some(bound) = TurnHistogram::bound_nanos(bucket) {
                assert!(nanos <= bound);
            }
        }
    }
}
