//! What random steps are made of. A row is how often in a hundred it is used, and its choices with `;`
//! between them. `%` is a sequence near those in use, `&` one up to the last, `~` a subject, `^` a filter,
//! `?` one that is not `>`.

pub type Rows = &'static [(u64, &'static str)];

pub const SUBJECTS: &str = "s.a;s.a;s.b;s.b;s.c.x;s.c.y";
pub const FILTERS: &str = "s.a;s.a;s.b;s.*;s.>;s.c.*;s.c.x;*.a;s.none";

pub const STREAM: Rows = &[
    (30, r#""retention":"limits";"retention":"interest";"retention":"workqueue""#),
    (20, r#""max_msgs":1;"max_msgs":3;"max_msgs":5;"max_msgs":-1"#),
    (15, r#""max_bytes":60;"max_bytes":150;"max_bytes":400;"max_bytes":0"#),
    (25, r#""max_msgs_per_subject":1;"max_msgs_per_subject":2;"max_msgs_per_subject":-1"#),
    (25, r#""discard":"new";"discard":"new";"discard":"old""#),
    (3, r#""discard":"new","max_msgs_per_subject":2,"discard_new_per_subject":true"#),
    (5, r#""max_msg_size":10;"max_msg_size":50"#),
    (5, r#""max_consumers":1;"max_consumers":2"#),
    (5, r#""max_age":100000000000;"max_age":3600000000000;"duplicate_window":90000000000"#),
    (5, r#""first_seq":2;"first_seq":4"#),
    (5, r#""allow_direct":false;"deny_delete":true;"deny_purge":true,"allow_rollup_hdrs":false"#),
    (40, r#""allow_rollup_hdrs":true"#),
    (15, r#""allow_msg_ttl":true;"subject_delete_marker_ttl":600000000000"#),
    (8, r#""description":"d";"compression":"s2";"metadata":{"k":"v"};"num_replicas":1"#),
    (
        12,
        r#""republish":{"dest":"r.>"};"republish":{"src":"s.*","dest":"r.$1"};
        "republish":{"src":"s.>","dest":"r.>","headers_only":true}"#,
    ),
];

/// Most are refused.
pub const ODD_STREAM: &str = r#""name":"";"name":"X";"name":"a.b";"name":"a/b";"subjects":[];
    "subjects":["s.a","s.b"];"subjects":["s.a","s.a"];"subjects":["s.*","s.a"];"subjects":["s..a"];
    "subjects":[""];"subjects":["s a"];"subjects":[">"];"subjects":["$JS.API.x"];"subjects":["$SYS.x"];
    "subjects":["t.>"];"subjects":"s";"subjects":null;"retention":"x";"storage":"x";"storage":"memory";
    "storage":"file";"discard":"x";"compression":"x";"max_msgs":-5;"max_msgs":"1";"max_bytes":-5;
    "max_msgs":-5,"pedantic":true;"pedantic":true;"max_msg_size":-5;"max_msg_size":3000000000;
    "max_consumers":-5;"max_msgs_per_subject":-5;"max_age":-1;"max_age":1000;"duplicate_window":-1;
    "duplicate_window":1000;"max_age":100000000000,"duplicate_window":200000000000;"num_replicas":-1;
    "num_replicas":3;"num_replicas":6;"sealed":true;"sealed":true;"sealed":false;"mirror_direct":true;
    "deny_purge":true,"allow_rollup_hdrs":true;"deny_purge":false;"deny_delete":false;
    "allow_msg_ttl":false;"subject_delete_marker_ttl":-1;"subject_delete_marker_ttl":1000;
    "discard_new_per_subject":true;"republish":{"src":"s.a","dest":"s.b"};
    "republish":{"src":"s.>","dest":"r.*"};"republish":{"src":"x","dest":"r.x"};"unknown":1;
    "metadata":{"_nats.ver":"1"};"placement":{};"max_bytes":1000000000000000"#;

pub const HEADERS: Rows = &[
    (10, "Own: 1;Own: 1|own: 2|Own: 3"),
    (20, "Nats-Msg-Id: i;Nats-Msg-Id: j;Nats-Msg-Id: k"),
    (4, "Nats-Expected-Stream: S;Nats-Expected-Stream: T"),
    (5, "Nats-Expected-Last-Sequence: %"),
    (
        8,
        "Nats-Expected-Last-Subject-Sequence: %;Nats-Expected-Last-Subject-Sequence: 0;
        Nats-Expected-Last-Subject-Sequence: %|Nats-Expected-Last-Subject-Sequence-Subject: ?",
    ),
    (4, "Nats-Expected-Last-Msg-Id: i;Nats-Expected-Last-Msg-Id: j"),
    (7, "Nats-Rollup: sub;Nats-Rollup: sub;Nats-Rollup: SUB;Nats-Rollup: all;Nats-Rollup: x"),
    (4, "Nats-TTL: 1h;Nats-TTL: 300;Nats-TTL: never"),
    (1, "Nats-Expected-Last-Subject-Sequence-Subject: ~;Nats-Expected-Last-Sequence: x"),
];

pub const BAD_TTL: Rows = &[(2, "Nats-TTL: 0;Nats-TTL: -1;Nats-TTL: 5ms;Nats-TTL: x")];

pub const CONSUMER: Rows = &[
    (85, r#""ack_policy":"explicit";"ack_policy":"explicit";"ack_policy":"explicit";"ack_policy":"all""#),
    (
        35,
        r#""deliver_policy":"all";"deliver_policy":"last";"deliver_policy":"new";
        "deliver_policy":"by_start_sequence","opt_start_seq":&;
        "deliver_policy":"by_start_time","opt_start_time":"MARK";
        "deliver_policy":"last_per_subject","filter_subject":"^""#,
    ),
];

/// What an update may change.
pub const CONSUMER_LIMITS: Rows = &[
    (
        35,
        r#""filter_subject":"^";"filter_subject":"^";"filter_subjects":["^"];
        "filter_subjects":["s.a","s.c.*"];"filter_subjects":["s.b","^"]"#,
    ),
    (25, r#""max_ack_pending":1;"max_ack_pending":2;"max_ack_pending":4;"max_ack_pending":-1"#),
    (20, r#""max_deliver":1;"max_deliver":2;"max_deliver":3"#),
    (8, r#""ack_wait":90000000000;"backoff":[80000000000,90000000000]"#),
    (8, r#""headers_only":true"#),
    (8, r#""description":"d";"metadata":{"k":"v"};"num_replicas":1;"mem_storage":true"#),
];

pub const PULLED: Rows =
    &[(20, r#""max_waiting":1;"max_waiting":2;"max_batch":2;"max_expires":90000000000;"max_bytes":200"#)];

pub const PUSHED: Rows =
    &[(25, r#""idle_heartbeat":90000000000;"idle_heartbeat":90000000000,"flow_control":true"#)];

pub const ODD_CONSUMER: &str = r#""durable_name":"X";"name":"X";"durable_name":"a.b";"name":"a/b";
    "deliver_policy":"x";"deliver_policy":"new";"deliver_policy":"by_start_sequence";
    "deliver_policy":"by_start_time";"deliver_policy":"last_per_subject";"opt_start_seq":2;
    "opt_start_time":"2020-01-01T00:00:00Z";"opt_start_time":"x";"ack_policy":"x";"ack_policy":"none";
    "replay_policy":"x";"ack_wait":-1;"max_deliver":-5;"backoff":[-1];"max_waiting":-1;"max_waiting":7;
    "max_ack_pending":-5;"filter_subject":"s..a";"filter_subject":"x";"filter_subjects":[""];
    "filter_subjects":["s.a","s.a"];"filter_subjects":["s.>.a"];"filter_subjects":[];"flow_control":true;
    "idle_heartbeat":1000;"idle_heartbeat":80000000000;"max_batch":-1;"max_expires":1000;"max_bytes":-1;
    "deliver_subject":"d.*";"deliver_subject":"d..a";"deliver_subject":"";
    "num_replicas":-1;"num_replicas":3;"unknown":1;"max_deliver":"1""#;

pub const PULL: Rows = &[
    (100, r#""batch":1;"batch":2;"batch":3;"batch":10"#),
    (30, r#""no_wait":true"#),
    (
        30,
        r#""expires":80000000000;"expires":200000000000;
        "expires":200000000000,"idle_heartbeat":90000000000"#,
    ),
    (15, r#""max_bytes":20;"max_bytes":100;"max_bytes":160;"max_bytes":1000"#),
    (3, r#""idle_heartbeat":150000000000;"unknown":1;"min_pending":1;"id":"x""#),
];

pub const ACKS: &str = r#";+ACK;+ACK;+ACK;+OK;-NAK;-NAK;-NAK;-NAK x;-NAK 2m;-NAK {"delay":90000000000};
    +WPI;+TERM;+TERM why;x"#;

pub const GET: &str = r#""seq":%;"seq":%;"last_by_subj":"?";"next_by_subj":"^";"next_by_subj":"^","seq":%;
    "start_time":"MARK";"start_time":"MARK","next_by_subj":"^""#;

pub const ODD_GET: Rows =
    &[(15, r#""seq":%;"last_by_subj":"~";"no_hdr":true;"batch":1;"seq":"x";"unknown":1"#)];

pub const BATCH: Rows =
    &[(100, r#""batch":1;"batch":2;"batch":10"#), (20, r#""max_bytes":1;"max_bytes":40"#)];

pub const MULTI_LAST: Rows = &[
    (100, r#""multi_last":["^"];"multi_last":["^","^"];"multi_last":["s.>"]"#),
    (40, r#""up_to_seq":&;"up_to_time":"MARK""#),
    (30, r#""batch":1;"batch":2;"seq":%;"max_bytes":1"#),
];

pub const PURGE: Rows =
    &[(55, r#""filter":"^""#), (60, r#""seq":%;"seq":%;"keep":1;"keep":2"#), (3, r#""keep":9"#)];

pub const QUESTIONS: &str = r#"STREAM.INFO.S;STREAM.INFO.S {"deleted_details":true};STREAM.INFO.T;
    STREAM.INFO.S {"subjects_filter":"^"};STREAM.INFO.S {"subjects_filter":">","offset":1};STREAM.NAMES;
    STREAM.NAMES {"subject":"^"};STREAM.NAMES {"offset":%};STREAM.LIST;STREAM.LIST {"subject":"t.a"};
    STREAM.LIST {"offset":%};CONSUMER.NAMES.S;CONSUMER.NAMES.S {"offset":%};CONSUMER.LIST.S;
    CONSUMER.LIST.S {"offset":1}"#;

pub const ODD_CALLS: &str = r#"STREAM.INFO.S {;STREAM.INFO.S x;STREAM.INFO.S {"unknown":1};STREAM.NAMES {;
    STREAM.DELETE.S x;STREAM.DELETE.T;STREAM.DELETE.T {};STREAM.DELETE.S;STREAM.CREATE.S;STREAM.UPDATE.S;
    STREAM.PURGE.X;STREAM.PURGE.S {;STREAM.MSG.GET.S;STREAM.MSG.GET.X {"seq":1};STREAM.MSG.DELETE.S;
    STREAM.MSG.DELETE.X {"seq":1};CONSUMER.NAMES.X;CONSUMER.LIST.X;CONSUMER.INFO.X.A;CONSUMER.INFO.S.A x;
    CONSUMER.DELETE.X.A;CONSUMER.DELETE.S.A x;CONSUMER.CREATE.S.A;CONSUMER.CREATE.S.A {"stream_name":"T"};
    CONSUMER.CREATE.X.A {"stream_name":"X","config":{}};STREAM.INFO.S Nats-Required-Api-Level: 99|;
    CONSUMER.CREATE.S {"stream_name":"S","config":{"durable_name":"A"}};
    CONSUMER.DURABLE.CREATE.S.A {"stream_name":"S","config":{}};
    CONSUMER.CREATE.S.A.s.a {"stream_name":"S","config":{"filter_subject":"s.b"}};
    CONSUMER.CREATE.S.A.s.a {"stream_name":"S","config":{"filter_subjects":["s.a"]}}"#;
