//! Saved contexts, and those of the `nats` command.

use crate::support::isolated;
use ringbolt_needs::needs;

const NATS_CONTEXT: &str = include_str!("fixtures/nats-context.json");

#[needs(ip, namespaces)]
#[test]
fn secrets_are_private_and_go_only_to_the_server_of_their_context() {
    // Both servers accept the token, so a refusal shows that it was not sent.
    isolated(
        r#"echo 'authorization { token: sesame }' >access; umask 0
        serve --access-file access; serve --access-file access --native 127.0.0.1:7701 --nats off --admin off
        RINGBOLT_TOKEN=sesame context add prod -s 127.0.0.1:7701 --select
        context add inline -s sesame@127.0.0.1:7701
        [[ -z $(find .config -perm /077) ]]
        [[ $(context list --json; context info; context info inline) != *sesame* ]]
        ringbolt pub a x; RINGBOLT_CONTEXT=inline ringbolt pub a x
        refused() { prints 3 'not authorized' ringbolt pub a x "$@"; }
        refused -s 127.0.0.1:7700; refused --token wrong
        RINGBOLT_URL=127.0.0.1:7700 refused
        RINGBOLT_CONTEXT=prod refused -s 127.0.0.1:7700
        RINGBOLT_URL=127.0.0.1:7700 RINGBOLT_TOKEN=wrong ringbolt pub a x --context prod
        prints 2 either ringbolt --context prod pub a x -s 127.0.0.1:7700
        RINGBOLT_CONTEXT=prod RINGBOLT_URL=127.0.0.1:7700 prints 2 either ringbolt pub a x
        prints 2 'no admin address' ringbolt dlq purge --all
        prints 1 exists context add prod
        RINGBOLT_URL=127.0.0.1:7700 context add prod --from prod --description changed
        prints 0 'changed*7701' context info; ringbolt pub a x
        context unselect; refused
        context select prod; context rm prod; refused
        prints 2 'no context prod' ringbolt pub a x --context prod
        prints 2 'invalid context name' context add ../x
        prints 2 missing context add x --creds missing
        prints 2 scheme context add x -s http://localhost"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn nats_contexts_are_read_as_editors_save_them_and_used_only_on_request() {
    let script = r#"echo 'authorization { user: ops, password: sesame }' >access; serve --access-file access
        export XDG_CONFIG_HOME=$PWD/xdg; mkdir -p xdg/nats/context; file=xdg/nats/context/n.json
        cp clean $file; echo n >xdg/nats/context.txt
        prints 3 'not authorized' ringbolt pub a x
        context select n; printf '\xef\xbb\xbfn\r\n' >xdg/ringbolt/context.txt; context info >expected
        for filter in cat 'sed 1s/^/\xef\xbb\xbf/;s/$/\r/' 'iconv -f UTF-8 -t UTF-16' 'sed s,nats://,,'; do
            $filter <clean >$file; context info | cmp - expected; ringbolt pub a x
        done
        prints 2 'nats context rm' context rm n
        context add own --from n -s 127.0.0.1:7700; ringbolt pub a x --context own
        sed s,sesame,env://SECRET, clean >$file
        SECRET=sesame ringbolt pub a x; RINGBOLT_PASSWORD=sesame ringbolt pub a x
        prints 2 SECRET ringbolt pub a x
        sed '/socks/s/""/"localhost"/' clean >$file; prints 2 'n.json*socks_proxy' ringbolt pub a x
        head -3 clean >$file; prints 2 'n.json*line 4' ringbolt pub a x
        prints 0 'n.json*own' context list"#;
    isolated(&format!("echo '{NATS_CONTEXT}' >clean\n{script}"));
}

#[needs(ip, namespaces)]
#[test]
fn admin_settings_apply_only_to_the_server_of_their_context() {
    isolated(
        r#"echo sesame-sesame-sesame >token
        context add prod -s 127.0.0.1:7701 --admin 127.0.0.1:9091 --admin-token-file token --select
        for words in 'dlq purge --all' 'nodes list'; do
            export RINGBOLT_URL=127.0.0.1:7702
            prints 2 'give --admin or --context' ringbolt $words
            RINGBOLT_CONTEXT=prod prints 2 'give --admin or --context' ringbolt $words
            prints 3 9091 ringbolt $words --context prod
            prints 3 9092 ringbolt $words --admin 127.0.0.1:9092
            RINGBOLT_URL=127.0.0.1:7701 prints 3 9091 ringbolt $words
        done
        prints 0 'Left out*admin, admin_token_file' context add stg --from prod -s 127.0.0.1:7702
        prints 2 'no admin address' ringbolt dlq purge --all --context stg
        context add dev --from prod -s 127.0.0.1:7702 --admin 127.0.0.1:9092
        [[ $(context info dev) = *9092* && $(context info dev) != *admin_token_file* ]]
        context add copy --from prod -s 127.0.0.1:7701; prints 0 '9091*admin_token_file' context info copy"#,
    );
}

#[needs(ip, namespaces)]
#[test]
fn logins_of_nats_contexts_mean_what_they_mean_to_the_nats_command() {
    let key = nkeys::KeyPair::new_user();
    let script = r#"echo "authorization { users: [{ user: ops, password: sesame }, { nkey: $KEY }] }" >access
        serve --access-file access; mkdir -p .config/nats/context
        save() { echo "{ $1 }" >.config/nats/context/n.json; }
        save '"user": "ops"'; context select n
        ringbolt pub a x --password sesame; RINGBOLT_PASSWORD=sesame ringbolt pub a x
        context add copy --from n --password sesame; ringbolt pub a x --context copy
        save '"user": "ops", "password": "data:;base64,c2VzYW1lCg==", "token": "too"'; ringbolt pub a x
        for key in creds nkey; do
            for source in env://SEED "data:;base64,$(base64 -w0 <<<$SEED)"; do
                save "\"$key\": \"$source\", \"password\": \"unused\""; ringbolt pub a x
                [[ $(context info) != *base64* ]]
            done
        done
        ringbolt pub a x --creds env://SEED
        context add own --creds env://SEED; ringbolt pub a x --context own
        SEED=nonsense prints 2 'neither a user JWT' ringbolt pub a x --context own
        save '"creds": "env://UNSET"'; prints 2 'creds: set the variable UNSET' ringbolt pub a x
        save '"ca": "env://SEED"'; prints 2 'ca must be the path' ringbolt pub a x
        stop; echo 'authorization { token: sesame }' >access; serve --access-file access
        save '"user": "sesame"'; ringbolt pub a x; [[ $(context info) != *sesame* ]]"#;
    isolated(&format!("export KEY={} SEED={}\n{script}", key.public_key(), key.seed().unwrap()));
}
