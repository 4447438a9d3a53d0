//! Clients that come, say something and go, alike on both servers.

use crate::harness::dice::Dice;
use crate::nats_differential::play::Player;
use std::net::SocketAddr;

const OPEN_MAX: usize = 8;
const SUBJECTS: &[&str] = &["a", "b", "a.b", "a.c", "b.c.d"];
const PATTERNS: &[&str] = &["a", "b", "a.*", "a.>", "*.c", ">", "a.b"];
/// What ends a connection.
const WRONG: &[&str] = &["HELLO\r\n", "PUB a\r\n", "-ERR 'no'\r\n", "UNSUB\r\n", "SUB\r\n", "PUB a 2000\r\n"];

pub struct People {
    addresses: [SocketAddr; 2],
    pub open: Vec<Person>,
    /// Names of those that were closed, and how many there have been.
    pub gone: Vec<String>,
    count: u64,
}

pub struct Person {
    pub name: String,
    players: [Player; 2],
}

impl Person {
    fn say(&mut self, words: &str) {
        self.players.iter_mut().for_each(|player| player.write(words.as_bytes()));
    }

    /// Whether both servers keep it.
    fn settle(&mut self) -> bool {
        let ended = self.players.each_mut().map(|player| player.settle(0).ended);
        assert_eq!(ended[0], ended[1], "{} is open or not", self.name);
        !ended[0]
    }
}

impl People {
    pub fn new(addresses: [SocketAddr; 2]) -> People {
        People { addresses, open: Vec::new(), gone: Vec::new(), count: 0 }
    }

    /// A few things happen. Returns them.
    pub fn live(&mut self, dice: &mut Dice) -> Vec<String> {
        let mut done = Vec::new();
        for _ in 0..1 + dice.below(6) {
            if self.open.is_empty() || self.open.len() < OPEN_MAX && dice.chance(40) {
                done.push(self.come(dice));
                continue;
            }
            let place = dice.below(self.open.len() as u64) as usize;
            let person = &mut self.open[place];
            let resets = dice.chance(50);
            let words = match dice.below(10) {
                0 => String::new(),
                1 => dice.pick(WRONG).to_owned(),
                2..5 => {
                    let (pattern, id) = (dice.pick(PATTERNS), dice.below(6));
                    // Of several members chance would choose.
                    let group = if dice.chance(30) { format!("{}{id} ", person.name) } else { String::new() };
                    format!("SUB {pattern} {group}{id}\r\n")
                }
                5 => format!("UNSUB {}{}\r\n", dice.below(6), dice.pick(&["", " 2", " 100"])),
                _ => format!("PUB {} 3\r\nabc\r\n", dice.pick(SUBJECTS)),
            };
            if words.is_empty() {
                done.push(format!(
                    "{} {}",
                    person.name,
                    if resets { "resets its connection" } else { "leaves" }
                ));
                // What it has said comes before.
                person.settle();
                let Person { name, players } = self.open.remove(place);
                players.into_iter().for_each(if resets { Player::reset } else { Player::leave });
                self.gone.push(name);
                // When a server learns of it shows on its pages alone.
                break;
            }
            done.push(format!("{}: {words}", person.name));
            person.say(&words);
            // What it caused comes before what the next one does.
            self.settle();
        }
        done
    }

    fn come(&mut self, dice: &mut Dice) -> String {
        let (name, user) = (format!("p{}", self.count), dice.pick(&["ann", "abe", "bob", "bob", "eve"]));
        self.count += 1;
        let more = dice.pick(&[
            "",
            ", \"lang\": \"go\", \"version\": \"1.2.3\"",
            ", \"headers\": true",
            ", \"protocol\": 9",
            ", \"no_responders\": true",
        ]);
        let connect = format!(
            "CONNECT {{\"verbose\": false, \"user\": \"{user}\", \"pass\": \"word\", \
             \"name\": \"{name}\"{more}}}\r\n"
        );
        let players = self.addresses.map(Player::connect);
        self.open.push(Person { name, players });
        if let Some(person) = self.open.last_mut() {
            person.say(&connect);
        }
        self.settle();
        connect
    }

    fn settle(&mut self) {
        for mut person in std::mem::take(&mut self.open) {
            if person.settle() {
                self.open.push(person);
            } else {
                self.gone.push(person.name);
            }
        }
    }
}
