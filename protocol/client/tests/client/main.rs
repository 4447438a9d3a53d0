//! The client's tests: its core against a model, and its drivers against server processes.

mod cluster;
mod domains;
mod examples;
mod fuzz;
mod logins;
mod messaging;
mod objects;
mod outages;
mod pipelines;
mod polling;
mod recovery;
mod released_api;
mod responses;
mod simulation;
mod storage;
mod support;
mod task_causes;
mod task_customers;
mod task_erasure;
mod task_faults;
mod task_limits;
mod task_output;
mod task_requests;
mod task_scenarios;
mod task_steps;
mod tasks;
