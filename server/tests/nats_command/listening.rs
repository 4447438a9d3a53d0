//! Where it listens if nothing is said: as programs in Go do, at every address, of IPv6 as well.

use ringbolt_needs::needs;
use ringbolt_testkit::server_program;
use std::process::{Command, Stdio};

/// In a network of its own there is nothing but the loopback.
const SCRIPT: &str = r#"
ip link set lo up || exit 9
"$0" nats --wait=efficient --shards 1 -m 8222 --ports_file_dir . HOST 2>log &
until grep -q "Server is ready" log; do kill -0 $! || exit 1; sleep 0.1; done
for host in 127.0.0.1 ::1; do
    exec 3<>"/dev/tcp/$host/4222" && head -c 4 <&3 && echo " from $host"
    printf 'NONSENSE\r\n' >&3 && cat <&3 >/dev/null
    exec 4<>"/dev/tcp/$host/8222" && printf 'GET /healthz HTTP/1.0\r\n\r\n' >&4 &&
        head -c 8 <&4 && echo " at $host"
done
grep -o "Listening for client connections on .*" log
grep -o "[^ ]*:[0-9]* - cid" log | sed 's/:[0-9]* - cid/ is told/' | uniq
tr -d ' \n' <nats-server_$!.ports
kill $! && wait $!
"#;

fn in_a_network_of_its_own(script: &str) -> (String, String) {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new("unshare");
    command.args(["--user", "--map-root-user", "--net", "bash", "-c", script]);
    command.arg(server_program()).current_dir(folder.path()).stdin(Stdio::null());
    let output = command.output().expect("unshare runs");
    let [told, wrong] =
        [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned());
    (told, wrong)
}

#[needs(ip, namespaces)]
#[test]
fn without_a_host_it_listens_at_every_address_and_its_ports_file_lists_them() {
    for (flags, host) in [("", "0.0.0.0"), ("-a 0.0.0.0", "0.0.0.0"), ("-a ::", "[::]")] {
        let (told, wrong) = in_a_network_of_its_own(&SCRIPT.replace("HOST", flags));
        let urls = |scheme, port| format!(r#"["{scheme}://127.0.0.1:{port}","{scheme}://[::1]:{port}"]"#);
        let (nats, monitoring) = (urls("nats", 4222), urls("http", 8222));
        let expected = format!(
            "INFO from 127.0.0.1\nHTTP/1.1 at 127.0.0.1\nINFO from ::1\nHTTP/1.1 at ::1\n\
             Listening for client connections on {host}:4222\n127.0.0.1 is told\n[::1] is told\n\
             {{\"nats\":{nats},\"monitoring\":{monitoring}}}"
        );
        assert_eq!(told, expected, "{flags}: {wrong}");
    }
}

const ZEROS: &str = r#"
ip link set lo up || exit 9
printf 'port: 0\nhttp_port: 0\n' >nats.conf
"$0" nats --wait=efficient --shards 1 -c nats.conf --ports_file_dir . 2>log &
until grep -q "Server is ready" log; do kill -0 $! || exit 1; sleep 0.1; done
cat nats-server_$!.ports
kill $! && wait $!
"#;

#[needs(ip, namespaces)]
#[test]
fn port_0_is_as_good_as_none() {
    let (told, wrong) = in_a_network_of_its_own(ZEROS);
    assert!(told.contains(":4222\"") && !told.contains("http://"), "{told} {wrong}");
}

const RENAMED: &str = r#"
ip link set lo up || exit 9
ln -s "$0" bus-$$
./bus-$$ nats --wait=efficient --shards 1 2>log &
until grep -q "Server is ready" log; do kill -0 $! || exit 1; sleep 0.1; done
./bus-$$ nats --signal reopen && echo found
kill $! && wait $!
"#;

#[needs(ip, namespaces)]
#[test]
fn a_signal_finds_its_server_by_whatever_name_it_is_installed() {
    let (told, wrong) = in_a_network_of_its_own(RENAMED);
    assert_eq!(told, "found\n", "{wrong}");
}
