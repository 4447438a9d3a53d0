//! The pure half from outside, promise by promise. One program: each further one links the whole server.

mod accounts;
mod blocks;
mod copies;
mod deadlines;
mod due;
mod interest;
mod lanes;
mod latency;
mod leaving;
mod letters;
mod mesh_runs;
mod mixed_runs;
mod offers;
mod operators;
mod overload;
mod prices;
mod queue_groups;
mod requests;
mod runs;
mod server;
mod shares;
mod table;
mod turns;
mod wide;
mod work;
