//! The options of `ringbolt-loadgen scaling`.

use super::given::first_of;
use super::run::RunArgs;
use crate::cores;
use crate::parse::parse_cores;
use crate::scaling::Plan;

const SHARDS_MAX: usize = 128;
/// The flags of the server that each step sets itself.
const OWN_FLAGS: [&str; 3] = ["--cores", "--shards", "--oversubscribe"];

#[derive(clap::Args, Debug)]
#[command(mut_arg("duration", |flag| flag.default_value("3s")))]
#[command(mut_arg("warm_up", |flag| flag.default_value("1s")))]
#[command(mut_arg("publishers", |flag| flag.default_value("32")))]
#[command(mut_arg("subscribers", |flag| flag.default_value("32")))]
#[command(mut_arg("rate", |flag| flag.help("Messages per second of the runs that measure latency")))]
#[command(mut_arg("server_cores", |flag| flag.help(
    "Cores for the server, in the order in which they are added [default: half of the physical cores]"
)))]
#[command(mut_arg("driver_cores", |flag| flag.help(
    "Cores for the generator, one thread each [default: those that the server leaves]"
)))]
pub struct ScalingArgs {
    /// Runs of each number of cores; the median is shown
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Messages in flight per publisher in the runs that measure the highest rate
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    in_flight: u32,
    /// Go on to this many shards, which share the server's cores. This tests the command and shows the cost
    /// of shards, but says nothing about more cores
    #[arg(long, value_name = "SHARDS", value_parser = clap::value_parser!(u8).range(2..=SHARDS_MAX as i64))]
    oversubscribe: Option<u8>,
    #[command(flatten)]
    run: RunArgs,
}

impl ScalingArgs {
    pub fn plan(&self) -> Result<Plan, String> {
        let run = &self.run;
        let unusable = [
            ("--address", run.address.is_some()),
            ("--server-pid", !run.server_pid.is_empty()),
            ("--name", run.name.is_given()),
            ("--closed", run.closed),
            ("--ramp", run.schedule.ramp.is_some()),
            ("--find-max", run.targets.find_max),
        ];
        if let Some(flag) = first_of(unusable) {
            return Err(format!("`scaling` starts its own servers and paces its own runs: remove {flag}"));
        }
        if run.remote.server_via.is_some() && run.server_cores.is_none() {
            return Err(
                "`scaling` with --server-via needs the cores of that host in --server-cores".to_owned()
            );
        }
        let given = |list: &Option<String>| list.as_deref().map(parse_cores).transpose();
        let (server, drivers) = (given(&self.run.server_cores)?, given(&self.run.driver_cores)?);
        let mut trial = self.run.trial()?;
        if let Some(flag) = OWN_FLAGS.into_iter().find_map(|flag| trial.server.program.given(flag)) {
            return Err(format!("`scaling` sets {flag} itself: use --server-cores or --oversubscribe"));
        }
        // A thread without a pair of connections would only spin.
        let pairs = trial.workload.connections().div_ceil(2) as usize;
        let (server_cores, driver_cores) = divide(&cores::physical(), server, drivers, pairs);
        trial.workload.driver_cores = driver_cores;
        let most = self.oversubscribe.map_or(server_cores.len().min(SHARDS_MAX), usize::from);
        if self.oversubscribe.is_some() && most <= server_cores.len() {
            let cores = server_cores.len();
            return Err(format!("--oversubscribe must exceed the server's {cores} cores: leave it out"));
        }
        if most < 2 {
            return Err("the server would have only one core, so nothing can scale: use a host with four \
                        cores or more, name cores with --server-cores, or try the command with \
                        --oversubscribe 4"
                .to_owned());
        }
        Ok(Plan {
            trial,
            server_cores,
            shard_counts: (0..)
                .map(|power| 1 << power)
                .take_while(|&count| count < most)
                .chain([most])
                .collect(),
            in_flight: self.in_flight,
            rounds: self.rounds,
            destination: self.run.output.destination(),
        })
    }
}

/// The CPUs of the server and of the generator. By default no two shards, and no shard and driver, share a
/// physical core, because that would pass for poor scaling.
fn divide(
    physical: &[Vec<usize>],
    server: Option<Vec<usize>>,
    drivers: Option<Vec<usize>>,
    drivers_max: usize,
) -> (Vec<usize>, Vec<usize>) {
    let without = |taken: &[usize]| -> Vec<&Vec<usize>> {
        physical.iter().filter(|core| !core.iter().any(|cpu| taken.contains(cpu))).collect()
    };
    let server = server.unwrap_or_else(|| match &drivers {
        Some(drivers) => without(drivers).iter().map(|core| core[0]).collect(),
        None => physical[..(physical.len() / 2).max(1)].iter().map(|core| core[0]).collect(),
    });
    let drivers = drivers.unwrap_or_else(|| {
        let spare = without(&server);
        let by_thread = (0..2).flat_map(|thread| spare.iter().filter_map(move |core| core.get(thread)));
        let drivers: Vec<usize> = by_thread.copied().take(drivers_max.max(1)).collect();
        if drivers.is_empty() { vec![cores::spare(&server)[0]] } else { drivers }
    });
    (if server.is_empty() { vec![cores::spare(&drivers)[0]] } else { server }, drivers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_and_the_generator_get_whole_physical_cores() {
        let physical: Vec<Vec<usize>> = (0..4).map(|core| vec![core, core + 4]).collect();
        assert_eq!(divide(&physical, None, None, 32), (vec![0, 1], vec![2, 3, 6, 7]));
        assert_eq!(divide(&physical, None, None, 3).1, [2, 3, 6]);
        assert_eq!(divide(&physical, None, Some(vec![7]), 32), (vec![0, 1, 2], vec![7]));
        assert_eq!(divide(&physical, Some(vec![1, 2, 3]), None, 32).1, [0, 4]);
    }
}
