//! Reaching a server without flags, or through its NATS address.

use crate::support::isolated;
use ringbolt_needs::needs;

#[needs(ip, namespaces)]
#[test]
fn server_in_nats_mode_is_reached_after_following_the_advice() {
    isolated(
        "prints 3 'start ringbolt-server' ringbolt pub a x; prints 3 'start ringbolt-server' ringbolt top
        serve nats -a 127.0.0.1
        prints 3 'add `--native 127.0.0.1:7700`' ringbolt pub a x
        prints 3 'NATS port*--native' ringbolt pub a x -s 127.0.0.1:4222
        prints 3 'add `--admin 127.0.0.1:9090`' ringbolt top
        stop; serve nats -a 127.0.0.1 --native 127.0.0.1:7700 --admin 127.0.0.1:9090
        ringbolt pub a x; ringbolt top; ringbolt pub a x -s 127.0.0.1:4222
        stop; serve nats -a 127.0.0.1 -m 8222
        ringbolt top",
    );
}

#[needs(ip, namespaces)]
#[test]
fn nats_address_never_leads_to_another_server_on_the_host() {
    isolated(
        "serve; serve nats -a 127.0.0.1 -p 4223
        ringbolt pub a x -s nats://127.0.0.1:4999,nats://127.0.0.1
        prints 3 '7700 is another server' ringbolt pub a x -s nats://secret@127.0.0.1:4223",
    );
}

#[needs(ip, namespaces)]
#[test]
fn nats_contexts_work_with_tls_and_never_fall_back_to_plain_text() {
    isolated(
        r#""$SERVER" dev-certs .; mkdir -p .config/nats/context
        echo 'authorization { user: a, password: "b/c" }' >access
        files='"ca": "~/ca.pem", "cert": "$HOME/client.pem", "key": "~/client-key.pem"'
        save() { echo "{\"url\": \"tls://a:b%2Fc@localhost\" $2}" >.config/nats/context/$1.json; }
        save late ", $files"; save first ", $files, \"tls_first\": true"; save bare
        tls='--tls-cert-file server.pem --tls-key-file server-key.pem --tls-ca-file ca.pem --tls-verify yes'
        serve $tls --access-file access
        ringbolt pub a x --context late
        ringbolt pub a x -s tls://a:b%2Fc@localhost:4222 --ca ca.pem --cert client.pem --key client-key.pem
        prints 3 certificate ringbolt pub a x --context bare
        stop; serve $tls --access-file access --tls-handshake-first yes
        ringbolt pub a x --context first
        stop; serve --access-file access
        prints 3 'context bare' ringbolt pub a x --context bare"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn commands_wait_for_a_local_server_that_is_starting() {
    isolated(
        r#"printf '#!/bin/sh\ntouch launched; sleep 1; exec "$SERVER" "$@"' >ringbolt-server
        chmod +x ringbolt-server
        ./ringbolt-server --streams-directory data --native-unix socket & await test -e launched
        commands=()
        for words in 'task submit shout ahoy' 'kv add b' 'agents list' top 'top --admin localhost:9090' \
            'pub a x -s nats://localhost' "pub a x -s unix://$PWD/socket"; do
            ringbolt $words & commands+=($!)
        done
        for command in "${commands[@]}"; do wait $command; done"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn the_wait_for_a_server_ends_with_the_timeout_and_needs_one_that_is_starting() {
    isolated(
        r#"serve
        prints 3 refused timeout 100 "$PROGRAM" --timeout 1h pub a x -s 127.0.0.1:7701
        stop
        printf '#!/bin/sh\ntouch launched; sleep 1h; exit' >ringbolt-server; chmod +x ringbolt-server
        ./ringbolt-server & await test -e launched
        prints 3 'start ringbolt-server' timeout 100 "$PROGRAM" --timeout 1s pub a x"#,
    );
}
