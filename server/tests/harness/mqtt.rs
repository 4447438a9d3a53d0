//! An MQTT client on a socket.

use super::server::PATIENCE;
use ringbolt_server::sim::mqtt_client::{Heard, Login, Message, MqttClient};
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::ops::{Deref, DerefMut};

pub struct Mqtt {
    client: MqttClient,
    pub stream: TcpStream,
    pub is_open: bool,
    /// The packets that were handled, other than messages and successful acknowledgements.
    pub answers: Vec<Heard>,
}

impl Mqtt {
    /// Returns after the CONNACK, which is the first of the answers.
    pub fn open(address: &str, login: Login) -> Mqtt {
        let stream = TcpStream::connect(address).expect("the server accepts");
        stream.set_read_timeout(Some(PATIENCE)).and(stream.set_nodelay(true)).expect("a socket");
        let mut own = Mqtt { client: MqttClient::new(login), stream, is_open: true, answers: Vec::new() };
        own.until(|own| !own.answers.is_empty());
        own
    }

    pub fn connect(address: &str, login: Login) -> Mqtt {
        let mut own = Mqtt::open(address, login);
        let answer = own.answers.pop();
        assert!(matches!(answer, Some(Heard::ConnAck { reason: 0, .. })), "{answer:?}");
        own
    }

    /// Exchanges packets until the condition holds or the server closes the connection.
    #[track_caller]
    pub fn until(&mut self, is_done: impl Fn(&Mqtt) -> bool) {
        assert!(self.try_until(is_done), "the server does not answer");
    }

    /// Returns false after the socket's timeout.
    pub fn try_until(&mut self, is_done: impl Fn(&Mqtt) -> bool) -> bool {
        let mut chunk = vec![0; 16 << 10];
        loop {
            // A failed write shows in the read.
            _ = self.stream.write_all(&self.client.take_written());
            if is_done(self) || !self.is_open {
                return true;
            }
            match self.stream.read(&mut chunk) {
                Ok(count @ 1..) => self.client.read(&chunk[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return false,
                _ => self.is_open = false,
            }
            while let Some(heard) = self.client.handle_next() {
                if !matches!(heard, Heard::Publish(_) | Heard::Ack(_, _, ..0x80)) {
                    self.answers.push(heard);
                }
            }
        }
    }

    /// Waits until the server has handled all packets.
    #[track_caller]
    pub fn finish(&mut self) {
        self.until(|own| own.in_flight() == 0);
        self.client.ping();
        self.until(|own| own.answers.contains(&Heard::Pong));
        self.answers.retain(|heard| *heard != Heard::Pong);
    }

    #[track_caller]
    pub fn listen(&mut self, filter: &str, qos: u8) {
        self.client.subscribe(filter, qos, &[]);
        self.finish();
        assert_eq!(self.answers.pop(), Some(Heard::SubAck(vec![qos])));
    }

    #[track_caller]
    pub fn send(&mut self, message: Message) {
        self.client.publish(message);
        self.finish();
        assert!(self.is_open, "{:?}", self.answers);
    }

    #[track_caller]
    pub fn payloads(&mut self, count: usize) -> Vec<String> {
        self.until(|own| own.messages.len() >= count);
        self.client.messages.drain(..).map(|message| message.payload).collect()
    }

    /// Ends the connection, with a DISCONNECT or without, and waits until the server has noticed.
    pub fn close(&mut self, is_normal: bool) {
        if is_normal {
            self.client.disconnect();
        }
        self.until(|_| true);
        _ = self.stream.shutdown(Shutdown::Write);
        self.until(|_| false);
    }
}

impl Deref for Mqtt {
    type Target = MqttClient;

    fn deref(&self) -> &MqttClient {
        &self.client
    }
}

impl DerefMut for Mqtt {
    fn deref_mut(&mut self) -> &mut MqttClient {
        &mut self.client
    }
}
