//! One server takes the place of another.

use super::{Server, json, read_past};
use std::net::{TcpListener, TcpStream};

/// Like nats-server, that one set SO_REUSEADDR and not SO_REUSEPORT.
#[test]
fn monitoring_starts_where_a_connection_of_another_program_lingers() {
    let before = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = before.local_addr().expect("an address").to_string();
    let mut probe = TcpStream::connect(&address).expect("it accepts");
    drop(before.accept().expect("a connection"));
    read_past(&mut probe, "");
    drop((probe, before));
    // A child that another test is starting has the listener until it runs its program.
    super::await_some("the end of the listener", || TcpStream::connect(&address).err());
    let _server = Server::start(&format!("http: {address:?}"), &[]);
    assert_eq!(json(&address, "/healthz")["status"], "ok");
}

#[test]
fn a_server_that_ends_says_so_and_leaves_the_pid_file_of_its_successor() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("pid");
    let [mut old, new] = [(); 2].map(|()| Server::start("", &["-P", file.to_str().expect("UTF-8")]));
    old.tell("quit");
    old.await_line("[INF] Initiating Shutdown...");
    old.await_line("[INF] Server Exiting..");
    assert!(old.await_exit().success());
    assert_eq!(std::fs::read_to_string(file).ok(), Some(new.child.0.id().to_string()));
}
