//! The ways to configure users, and the logins that each admits.

/// `logins.rs` defines the placeholders and the names of the logins.
pub struct Setup {
    /// The options of each block of `nats.conf`. `users` and `tls` stand at the top level.
    pub blocks: &'static [(&'static str, &'static str)],
    /// Groups of listeners, and exactly the logins that they admit. `*` is every login, and `certified` every
    /// login with a certificate.
    pub admits: &'static [(&'static str, &'static str)],
    /// The equivalent settings of ringbolt, if they are tested too. `users` is then the access file.
    pub own: Option<&'static str>,
    /// Groups of listeners that are not compared with nats-server, because of a documented difference.
    pub differs_on: &'static str,
}

const fn setup(
    blocks: &'static [(&'static str, &'static str)],
    admits: &'static [(&'static str, &'static str)],
) -> Setup {
    Setup { blocks, admits, own: None, differs_on: "" }
}

impl Setup {
    const fn or_own(self, settings: &'static str) -> Setup {
        Setup { own: Some(settings), ..self }
    }

    const fn unlike_nats_server_on(self, group: &'static str) -> Setup {
        Setup { differs_on: group, ..self }
    }

    pub fn block(&self, name: &str) -> &'static str {
        self.blocks.iter().find(|block| block.0 == name).map_or("", |block| block.1)
    }
}

const ALL: &str = "tcp local ws leaf ws-leaf";
const CLIENTS: &str = "tcp local ws";
const LEAVES: &str = "leaf ws-leaf";
const MQTT: &str = "mqtt ws-mqtt";
/// The logins whose password is the token.
const WITH_TOKEN: &str = "token pam password-alone";
const PAM: (&str, &str) = ("users", "authorization { <pam> }");
const LISTED: (&str, &str) = ("users", "accounts { A { users: [{ <pam> }] }, B { users: [{ <nkey> }] } }");
const WITH_SITE: (&str, &str) =
    ("users", "accounts { A { users: [{ <pam> }, { <nkey> }] }, B { users: [{ user: site }] } }");

pub const SHARED_USERS: &[Setup] = &[
    setup(&[], &[(ALL, "*")]).or_own(""),
    setup(&[("users", "authorization { token: secret }")], &[(ALL, "token"), (MQTT, WITH_TOKEN)]).or_own(""),
    setup(&[("users", "authorization { token: <hash> }")], &[(ALL, "token"), (MQTT, WITH_TOKEN)]),
    setup(&[PAM], &[(ALL, "pam")]),
    setup(&[("users", "authorization { user: pam, pass: <hash> }")], &[(ALL, "pam")]),
    setup(
        &[("users", "authorization { users: [{ user: pam, pass: <hash> }, { <lee> }, { <nkey> }] }")],
        &[(ALL, "pam lee nkey")],
    ),
    setup(&[WITH_SITE], &[(ALL, "pam nkey site-name")]).or_own(""),
    // nats-server serves MQTT only to accounts with JetStream, which the system account cannot have.
    setup(&[("users", "accounts { \"$SYS\" { users: [{ <pam> }] } }")], &[(ALL, "absent empty pam")])
        .unlike_nats_server_on(MQTT),
    setup(
        &[(
            "users",
            "authorization { users: [
                { <pam>, allowed_connection_types: [STANDARD] }
                { <nkey>, allowed_connection_types: [WEBSOCKET] }
                { <lee>, allowed_connection_types: [LEAFNODE] }
                { user: site, allowed_connection_types: [LEAFNODE_WS] }
            ] }",
        )],
        &[("tcp local", "pam"), ("ws", "nkey"), ("leaf", "lee"), ("ws-leaf", "site-name"), (MQTT, "")],
    )
    .or_own(""),
    setup(
        &[("users", "authorization { users: [{ <pam>, clients: [MQTT] }, { <lee>, clients: [MQTT_WS] }] }")],
        &[("mqtt", "pam"), ("ws-mqtt", "lee")],
    ),
];

pub const DELEGATED: &[Setup] = &[
    setup(
        &[("users", "<operator>")],
        &[
            (CLIENTS, "jwt bearer"),
            ("ws-leaf", "jwt"),
            ("leaf", "jwt jwt-leaf"),
            ("mqtt", "bearer-mqtt"),
            ("ws-mqtt", "bearer-mqtt-ws"),
        ],
    )
    .or_own(""),
    setup(&[("users", "<callout>")], &[(ALL, "pam")]).or_own(""),
    setup(
        &[("users", "<callout>"), ("leafnodes", "authorization { <lee> }")],
        &[(CLIENTS, "pam"), (LEAVES, "lee")],
    ),
];

pub const NO_AUTH_USERS: &[Setup] = &[
    setup(
        &[("users", "accounts { A { users: [{ <pam> }] }, B { users: [{ <lee> }] } }\nno_auth_user: lee")],
        &[(ALL, "absent empty pam lee")],
    )
    .or_own(""),
    setup(
        &[(
            "users",
            "authorization { users: [{ <pam> }, { <lee>, clients: [STANDARD] }] }\nno_auth_user: lee",
        )],
        &[("tcp local", "absent empty pam lee"), ("ws leaf ws-leaf mqtt", "pam")],
    ),
    setup(
        &[(
            "users",
            "authorization { users: [{ <pam> }, { <lee>, clients: [LEAFNODE] }] }\nno_auth_user: lee",
        )],
        &[("leaf", "absent empty pam lee"), ("tcp local ws ws-leaf", "pam")],
    )
    .or_own(""),
    setup(
        &[
            ("users", "authorization { users: [{ <pam> }, { <lee>, clients: [LEAFNODE_WS] }] }"),
            ("websocket", "no_auth_user: lee"),
        ],
        &[("ws-leaf", "absent empty pam lee"), ("tcp local ws leaf", "pam")],
    ),
    setup(
        &[
            ("users", "accounts { A { users: [{ <pam> }] }, B { users: [{ <lee> }] } }\nno_auth_user: pam"),
            ("websocket", "no_auth_user: lee"),
        ],
        &[("tcp local ws leaf", "absent empty pam lee"), ("ws-leaf", "pam lee")],
    ),
    setup(
        &[("users", "authorization { users: [{ <pam> }, { <lee> }] }"), ("mqtt", "no_auth_user: lee")],
        &[(MQTT, "absent empty pam lee"), (ALL, "pam lee")],
    ),
    setup(
        &[("users", "authorization { users: [{ <pam> }, { <lee> }] }"), ("websocket", "no_auth_user: lee")],
        &[("ws", "absent empty pam lee"), ("tcp local leaf ws-leaf ws-mqtt", "pam lee")],
    ),
];

/// Only with ringbolt's own settings, and without `open = yes`.
pub const LEAVES_OF_A_CLOSED_SERVER: &[Setup] = &[
    setup(
        &[("users", "authorization { users: [{ <pam> }, { <lee> }] }\nno_auth_user: lee")],
        &[(LEAVES, "pam lee")],
    )
    .or_own(""),
    setup(
        &[("users", "authorization { users: [{ <pam> }, { user: lee }] }\nno_auth_user: lee")],
        &[(LEAVES, "pam")],
    )
    .or_own(""),
    setup(&[("users", "accounts { $SYS { users: [{ <pam> }] } }")], &[(LEAVES, "pam")]).or_own(""),
    setup(
        &[(
            "users",
            "authorization { users: [{ <pam> }, { <lee>, clients: [LEAFNODE] }] }\nno_auth_user: lee",
        )],
        &[("leaf", "absent empty pam lee"), ("ws-leaf", "pam")],
    )
    .or_own(""),
];

pub const USERS_OF_ONE_LISTENER: &[Setup] = &[
    setup(&[("websocket", "authorization { <lee> }")], &[("tcp local leaf", "*"), ("ws", "lee")]),
    setup(
        &[PAM, ("websocket", "authorization { token: secret }")],
        &[("tcp local leaf ws-leaf ws-mqtt", "pam"), ("ws", "token")],
    ),
    setup(&[("mqtt", "authorization { <lee> }")], &[(ALL, "*"), (MQTT, "lee")]),
    setup(&[PAM, ("mqtt", "authorization { <lee> }")], &[(ALL, "pam"), (MQTT, "lee")]),
    setup(&[("leafnodes", "authorization { <lee> }")], &[(CLIENTS, "*"), (LEAVES, "lee")])
        .or_own("leaf_user = 'lee'\nleaf_password = 'other'"),
    setup(&[PAM, ("leafnodes", "authorization { <nkey> }")], &[(CLIENTS, "pam"), (LEAVES, "nkey")]),
    setup(
        &[LISTED, ("leafnodes", "authorization { users: [{ <lee>, account: B }] }")],
        &[(CLIENTS, "pam nkey"), (LEAVES, "lee")],
    ),
    setup(&[LISTED, ("leafnodes", "authorization { account: B }")], &[(ALL, "pam nkey")]),
    setup(&[PAM, ("cluster", "authorization { <lee> }")], &[(ALL, "pam"), ("route", "lee")])
        .or_own("cluster_user = 'lee'\ncluster_password = 'other'"),
    setup(&[("cluster", "authorization { user: pam, pass: <hash> }")], &[(ALL, "*"), ("route", "pam")]),
    setup(&[PAM, ("gateway", "authorization { <lee> }")], &[(ALL, "pam"), ("gateway", "lee")])
        .or_own("gateway_user = 'lee'\ngateway_password = 'other'"),
    setup(&[("gateway", "authorization { user: pam, pass: <hash> }")], &[(ALL, "*"), ("gateway", "pam")]),
];

pub const CERTIFICATES: &[Setup] = &[
    setup(&[PAM, ("tls", "<tls>"), ("websocket", "<tls>"), ("leafnodes", "<tls>")], &[(ALL, "pam")]),
    setup(
        &[
            ("tls", "<verify>"),
            ("websocket", "<verify>"),
            ("leafnodes", "<verify>"),
            ("cluster", "<verify>"),
            ("gateway", "<verify>"),
            ("mqtt", "<verify>"),
        ],
        &[("tcp ws leaf ws-leaf route gateway mqtt", "certified"), ("local", "*")],
    ),
    setup(&[PAM, ("leafnodes", "<verify>")], &[(CLIENTS, "pam"), ("leaf", "stranger+pam")]),
    setup(
        &[WITH_SITE, ("tls", "<map>")],
        &[("tcp", "site stranger+nkey"), ("ws leaf ws-leaf mqtt", "pam nkey")],
    ),
    setup(&[("mqtt", "<verify>")], &[("mqtt", "certified"), ("ws-mqtt", ""), (ALL, "*")]),
    setup(&[PAM, ("mqtt", "<verify>")], &[("mqtt", "stranger+pam"), (ALL, "pam")]),
    setup(
        &[
            ("users", "authorization { users: [{ user: site }, { <lee> }] }\nno_auth_user: lee"),
            ("mqtt", "<map>"),
        ],
        &[("mqtt", "site"), ("ws-mqtt", ""), (ALL, "absent empty lee")],
    ),
    setup(
        &[WITH_SITE, ("mqtt", "<map>"), ("websocket", "<verify>")],
        &[(MQTT, "site"), ("tcp local leaf", "pam nkey"), ("ws ws-leaf", "stranger+pam stranger+nkey")],
    ),
    setup(&[WITH_SITE, ("mqtt", "<map>")], &[("mqtt", "site"), ("ws-mqtt", ""), (ALL, "pam nkey")])
        .or_own("[mqtt_tls]\ncert_file = <own>\nkey_file = <own>\nca_file = <ca>\nverify = 'map'"),
    setup(
        &[WITH_SITE, ("websocket", "<map>")],
        &[
            ("ws", "site stranger+nkey"),
            ("tcp local leaf", "pam nkey"),
            ("ws-leaf ws-mqtt", "stranger+pam stranger+nkey"),
        ],
    ),
    setup(&[WITH_SITE, ("leafnodes", "<map>")], &[("leaf", "site stranger+nkey"), (CLIENTS, "pam nkey")])
        .or_own("[leaf_tls]\ncert_file = <own>\nkey_file = <own>\nca_file = <ca>\nverify = 'map'"),
    setup(
        &[WITH_SITE, ("tls", "<map>"), ("websocket", "<map>"), ("leafnodes", "<map>"), ("mqtt", "<map>")],
        &[("tcp ws leaf ws-leaf mqtt", "site stranger+nkey")],
    )
    .or_own(
        "tls_cert_file = <own>\ntls_key_file = <own>\ntls_ca_file = <ca>\ntls_verify = 'map'\n\
         tls_cluster = 'off'\ntls_gateway = 'off'",
    ),
    setup(
        &[WITH_SITE, ("websocket", "<verify>"), ("leafnodes", "<map>")],
        &[(LEAVES, "site stranger+nkey"), ("tcp local", "pam nkey"), ("ws", "stranger+pam stranger+nkey")],
    ),
    setup(
        &[
            ("users", "authorization { users: [{ user: site }, { user: guest }] }\nno_auth_user: guest"),
            ("leafnodes", "<map>"),
        ],
        &[("leaf", "site site+nkey-unsigned"), (CLIENTS, "absent empty")],
    ),
    setup(
        &[
            ("users", "authorization { users: [{ user: site, clients: [STANDARD] }] }"),
            ("leafnodes", "<map>"),
        ],
        &[("tcp local", "site-name"), ("mqtt", "")],
    ),
    setup(
        &[LISTED, ("leafnodes", "<map>\nauthorization { users: [{ user: site, account: B }] }")],
        &[("leaf", "site site+nkey-unsigned"), (CLIENTS, "pam nkey")],
    ),
    setup(
        &[
            PAM,
            ("cluster", "<map>\nauthorization { user: site }"),
            ("gateway", "<map>\nauthorization { user: site }"),
        ],
        &[(ALL, "pam"), ("route gateway", "site site+nkey-unsigned")],
    ),
    // nats-server does not map certificates to a single user, and admits any certificate that sends its name.
    setup(
        &[PAM, ("leafnodes", "<map>\nauthorization { user: site }")],
        &[("leaf", "site site+nkey-unsigned"), (CLIENTS, "pam")],
    )
    .unlike_nats_server_on("leaf"),
    setup(
        &[("users", "authorization { user: site }"), ("tls", "<map>")],
        &[("tcp", "site site+nkey-unsigned")],
    )
    .unlike_nats_server_on("tcp"),
    setup(
        &[
            ("users", "authorization { users: [{ user: stranger, pass: secret }] }"),
            ("tls", "<map>"),
            ("leafnodes", "<map>"),
        ],
        &[("tcp leaf", "stranger+pam")],
    ),
    setup(
        &[
            WITH_SITE,
            ("leafnodes", "<map>\nauthorization { users: [{ user: stranger, pass: secret }] }"),
            ("cluster", "<map>\nauthorization { user: stranger, pass: secret }"),
        ],
        &[("leaf route", "stranger+pam"), (CLIENTS, "pam nkey site-name")],
    ),
];
