//! Puts tasks into each state in which they wait. A capability and its task have the same name.

use super::task_board::suspend;
use super::tasks::send;
use crate::harness::nats::{Message, Nats};
use crate::harness::server::{Server, await_some};

pub const CAUSES: [&str; 11] = [
    "no_slot",
    "pause",
    "rate",
    "concurrency",
    "key",
    "delay",
    "backoff",
    "question",
    "children",
    "declined",
    "no_worker",
];

/// One connection, which submits the tasks of a capability and is its only worker.
pub struct Scene {
    client: Nats,
    name: &'static str,
}

impl Scene {
    /// Besides the causes, there are `hung`, `paused_again`, and `key_unserved`, which has no worker left.
    pub fn start(server: &Server, name: &'static str) -> Scene {
        let mut scene = Scene { client: Nats::connect(server, "app"), name };
        let limit = match name {
            "pause" => "Task-Pause: 1h",
            "rate" => "Task-Rate: 1/1h",
            "concurrency" => "Task-Concurrency: 1",
            _ => "Task-Attempts: 3",
        };
        send(&mut scene.client, &format!("configure.{name}"), &["Task-Ack-Wait: 1h", limit], b"");
        if name != "no_worker" {
            let slots = if name == "no_slot" { 1 } else { 12 };
            scene.client.subscribe(&format!("$TASK.job.{name} task-{name};ack;durable;task;slots={slots}"));
        }
        match name {
            "no_slot" | "concurrency" | "rate" => {
                scene.submit(&format!("before-{name}"), &[]);
                scene.next_job();
                scene.submit(name, &[]);
            }
            "key" | "key_unserved" => scene.wait_behind_approval(),
            "delay" => scene.submit(name, &["Task-Delay: 1h"]),
            "backoff" | "question" | "children" => scene.end_first_attempt(),
            _ => scene.submit(name, &["Task-Tenant: acme"]),
        }
        scene
    }

    /// Hands back the jobs that have come, if that is what this worker does.
    pub fn work(&mut self) {
        let headers = match self.name {
            "declined" => ["Task-Hand-Back: true", "Nats-Task-Decline: true"],
            "paused_again" => ["Task-Pause: 500ms", "Task-Pause-Scope: tenant"],
            _ => return,
        };
        for job in self.client.drain().iter().filter(|message| !message.reply.is_empty()) {
            self.client.publish(&job.reply, "", &headers, "-NAK");
        }
    }

    fn wait_behind_approval(&mut self) {
        let name = self.name;
        self.submit(&format!("before-{name}"), &["Task-Key: customer"]);
        let job = self.next_job();
        suspend(&mut self.client, &job, "Refund%3F");
        send(&mut self.client, "wait", &[&format!("Task-Id: before-{name}"), "Task-Until: signal"], b"");
        if name == "key_unserved" {
            self.client.say(&format!("UNSUB $TASK.job.{name}\r\n"));
        }
        self.submit(name, &["Task-Key: customer"]);
    }

    fn end_first_attempt(&mut self) {
        self.submit(self.name, &[]);
        let job = self.next_job();
        match self.name {
            "backoff" => self.client.publish(&job.reply, "", &[], r#"-NAK {"delay": 3600000000000}"#),
            "question" => suspend(&mut self.client, &job, "Refund%3F"),
            _ => {
                let parent = ["Task-Id: child", "Task-Parent: children", "Task-Parent-Capability: children"];
                send(&mut self.client, "submit.children", &parent, b"");
                let headers = ["Ringbolt-Ack: result", "Task-Suspend: true", "Task-Children: true"];
                self.client.publish(&job.reply, "", &headers, "");
            }
        }
    }

    fn submit(&mut self, id: &str, options: &[&str]) {
        let id = format!("Task-Id: {id}");
        send(&mut self.client, &format!("submit.{}", self.name), &[&[&*id], options].concat(), b"");
    }

    fn next_job(&mut self) -> Message {
        let subject = format!("$TASK.job.{}", self.name);
        await_some("a job", || Some(self.client.message(&subject)).filter(|job| !job.reply.is_empty()))
    }
}
