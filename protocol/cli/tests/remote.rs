//! `dlq` and `nodes`.

use crate::support::isolated;
use ringbolt_needs::needs;

#[needs(ip, namespaces)]
#[test]
fn dead_letters_are_managed_over_tls_with_a_token() {
    isolated(
        r#""$SERVER" dev-certs .; "$SERVER" keys new token token; "$SERVER" keys new token wrong
        serve --tls-cert-file server.pem --tls-key-file server-key.pem --tls-admin required \
            --admin 127.0.0.1:9443 --admin-token-file token
        admin='--admin localhost:9443 --admin-ca ca.pem'
        ringbolt dlq list $admin
        prints 3 'not accepted' ringbolt dlq $admin list --admin-token-file wrong
        context add far --ca ca.pem $admin --admin-token-file token --select
        prints 3 'not accepted' ringbolt dlq list $admin --admin-cert client.pem --admin-key client-key.pem
        ringbolt reply jobs -q 'w;ack;max=999' --command 'test -e fixed || exit 65; cat >result' 2>log &
        await grep -q Listening log
        ringbolt pub jobs 'job {{Count}}' --count 2; await prints 0 'jobs*jobs' ringbolt dlq list
        diff <(ringbolt dlq list) <("$SERVER" dlq list --admin 127.0.0.1:9443)
        [[ $(ringbolt dlq list --json | wc -l) = 2 ]]
        id=$(ringbolt dlq list | awk 'NR == 2 { print $1 }')
        prints 0 'exit status: 65' ringbolt dlq show $id
        [[ $(ringbolt dlq show $id --raw) = 'job 1' ]]
        prints 5 'not found' ringbolt dlq purge "$id#x"
        for action in purge replay; do prints 5 "cannot $action 0-999" ringbolt dlq $action 0-999; done
        touch fixed; prints 0 '1 replayed' ringbolt dlq replay $id; await grep -q 'job 1' result
        prints 0 '1 purged' ringbolt dlq purge --all
        prints 2 'takes the --admin flags' ringbolt dlq list --token x"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn replay_of_all_dead_letters_fails_if_it_keeps_one() {
    isolated(
        r#""$SERVER" keys new token token; serve --admin-token-file token
        export RINGBOLT_ADMIN_TOKEN_FILE=token
        for subject in served lost; do ringbolt pub $subject x -H Ringbolt-Unroutable:dead-letter; done
        await prints 0 served ringbolt dlq list; await prints 0 lost ringbolt dlq list
        ringbolt sub served 2>log & await grep -q Listening log
        prints 6 'lost*1 replayed*were kept' ringbolt dlq replay --all
        prints 0 '1 purged' ringbolt dlq purge --all
        prints 0 '0 replayed' ringbolt dlq replay --all"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn admin_commands_name_what_to_add_and_change_nothing_if_the_variable_names_another_host() {
    isolated(
        r#"serve
        for url in LocalHost:7700 nats://127.0.0.1 127.0.0.2:7700 '[::1]:7700' {unix,shm}://$PWD/bus; do
            export RINGBOLT_URL=$url
            ringbolt top 2>notes; [[ ! -s notes ]]
            prints 0 '0 purged' ringbolt dlq purge --all
        done
        RINGBOLT_URL=127.0.0.1:7701 prints 2 RINGBOLT_ADMIN ringbolt dlq purge --all
        export RINGBOLT_URL=bus.invalid:7700
        prints 0 'Using 127.0.0.1:9090*--admin' ringbolt top
        prints 0 'Using 127.0.0.1:9090*--admin' ringbolt dlq list
        for words in 'dlq purge --all' 'nodes balance'; do prints 2 RINGBOLT_ADMIN ringbolt $words; done
        RINGBOLT_ADMIN=127.0.0.1:9090 ringbolt top 2>notes; [[ ! -s notes ]]"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn cluster_is_found_and_managed_even_without_its_first_node() {
    isolated(
        r#"mkdir -p project/below; cd project; "$SERVER" keys new token token
        "$SERVER" cluster start --streams -- --admin-token-file token
        ringbolt stream add S s --replicas 1; ringbolt stream edit S --replicas 3
        ringbolt pub a x -s nats://localhost:4223
        prints 0 node1 ringbolt top
        (cd below; prints 0 'node1*node2*node3' ringbolt nodes list)
        (cd ..; ringbolt pub a x -s 127.0.0.1:7700; prints 0 node1 ringbolt top)
        (cd ..; prints 3 'add --server*cluster status' ringbolt pub a x -s nats://localhost:4223)
        export RINGBOLT_ADMIN_TOKEN_FILE=token
        prints 2 --accept-data-loss ringbolt nodes recover
        prints 1 'ringbolt: stream not found' ringbolt nodes step-down --stream T
        await prints 0 'Followers             node?, node?' ringbolt stream info S --pretty
        await prints 0 accepted ringbolt nodes step-down --stream S
        prints 0 '"name":"S"' ringbolt nodes streams --json
        kill -KILL $("$SERVER" cluster status | awk '$1 == "node1" { print $2 }')
        await prints 0 'as seen by node2' ringbolt nodes list
        (cd below; ringbolt pub a x)
        prints 3 refused ringbolt pub a x -s 127.0.0.1:7700"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn what_the_command_adds_to_a_cluster_has_three_replicas() {
    isolated(
        r#""$SERVER" cluster start --streams
        ringbolt stream add ONE one --replicas 1; ringbolt kv add one --replicas 1
        for _ in 1 2; do
            ringbolt stream add S s; ringbolt kv add B; ringbolt object add O
            ringbolt stream add ONE one; ringbolt kv add one
        done
        for stream in S KV_B OBJ_O; do prints 0 '"num_replicas":3' ringbolt stream info $stream --json; done
        for stream in ONE KV_one; do prints 0 '"num_replicas":1' ringbolt stream info $stream --json; done"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn stream_with_one_replica_is_listed_as_such_and_can_be_raised() {
    isolated(
        r#""$SERVER" cluster start --streams
        ringbolt kv add B --replicas 1; ringbolt kv put B key value
        replicas() { ringbolt stream list | awk '$1 == "KV_B" { print $5 }'; }
        [[ $(replicas) = 1 ]]
        ringbolt stream edit KV_B --replicas 3
        await prints 0 3 replicas
        prints 0 value ringbolt kv get B key"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn stream_whose_node_is_down_is_listed_and_reported_as_offline() {
    isolated(
        r#""$SERVER" cluster start --streams
        ringbolt stream add LOST lost --replicas 1; ringbolt stream add KEPT kept --replicas 3
        node=$(ringbolt nodes streams | awk '$2 == "LOST" { print $5 }')
        kill -KILL $("$SERVER" cluster status | awk -v node=$node '$1 == node { print $2 }')
        await prints 0 'LOST has no leader' ringbolt stream list
        prints 0 KEPT ringbolt stream list
        await prints 1 'stream is offline' "$PROGRAM" --timeout 3s stream info LOST"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn stream_whose_node_is_down_is_listed_from_another_region() {
    isolated(
        r#""$SERVER" cluster start --clusters 2 --streams
        await prints 0 Created ringbolt --domain cluster2 stream add LOST lost --replicas 1
        node=$(ringbolt --domain cluster2 stream info LOST --json | grep -o 'node[4-6]' | head -n 1)
        kill -KILL $("$SERVER" cluster status | awk -v node=$node '$1 == node { print $2 }')
        await prints 0 'LOST has no leader' ringbolt --domain cluster2 stream list"#,
    );
}
