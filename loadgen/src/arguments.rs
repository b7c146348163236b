//! Flags that several subcommands share, and how their values are parsed.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use crate::failure::Failure;
use crate::plan::{Arrivals, Pace, Plan};
use crate::schedule::RATE_MAX;

/// Client addresses of a cluster that `trine up` starts on this machine.
pub(crate) const ENDPOINTS_DEFAULT: &str = "127.0.0.1:4101,127.0.0.1:4102,127.0.0.1:4103";
/// The nodes of RabbitMQ that `peers.sh` starts.
pub(crate) const RABBIT_DEFAULT: &str = "127.0.0.1:15671,127.0.0.1:15672,127.0.0.1:15673";
/// Longest run: a day.
const DURATION_MAX: Duration = Duration::from_hours(24);
/// Workers on all connections together. Each has histograms of its own, of about 100 KiB.
const WORKERS_MAX: usize = 65_536;

/// Flags of every workload: how much load, for how long, and what is printed.
#[derive(Clone, Debug, Args)]
pub(crate) struct Load {
    /// Duration of the measurement: `60s`, `500ms`, `5m`, or a number of seconds.
    #[arg(long, default_value = "10s", value_parser = duration)]
    pub(crate) duration: Duration,
    /// Time before the measurement in which the load runs unrecorded.
    #[arg(long, default_value = "0s", value_parser = duration)]
    pub(crate) warm_up: Duration,
    /// Rounds per second over all workers, in an open loop: latencies count from when a round was due. Without this
    /// flag the loop is closed: each worker begins a round when its previous one has ended.
    #[arg(long, value_parser = rate)]
    pub(crate) rate: Option<f64>,
    /// How the rounds of the open loop are spread over time.
    #[arg(long, value_enum, default_value_t = Arrivals::Constant, requires = "rate")]
    pub(crate) arrivals: Arrivals,
    /// Seed of the random choices: the same seed gives the same requests.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Check the cluster's promises, such as no lost message and no stale read. The exit code is 1 if one was broken.
    #[arg(long)]
    pub(crate) verify: bool,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
    /// Show no progress on stderr.
    #[arg(long)]
    pub(crate) quiet: bool,
}

impl Load {
    /// The plan for a number of connections, with `in_flight` workers on each.
    ///
    /// # Errors
    /// If the workers are more than [`WORKERS_MAX`].
    pub(crate) fn plan(&self, clients: usize, in_flight: usize) -> Result<Plan, Failure> {
        let clients = clients.max(1);
        let in_flight = in_flight.max(1);
        if clients.saturating_mul(in_flight) > WORKERS_MAX {
            let text = format!(
                "{clients} connections with {in_flight} requests in flight on each: the most is {WORKERS_MAX} together"
            );
            return Err(Failure { name: "arguments", unknown: false, text });
        }
        Ok(Plan {
            clients,
            in_flight,
            pace: self.rate.map_or(Pace::Closed, |rate| Pace::Open { rate, arrivals: self.arrivals }),
            warm_up: self.warm_up.min(DURATION_MAX),
            duration: self.duration.clamp(Duration::from_millis(1), DURATION_MAX),
            seed: self.seed,
            verify: self.verify,
            quiet: self.quiet,
        })
    }
}

/// Flags of the workloads over the native protocol.
#[derive(Clone, Debug, Args)]
pub(crate) struct Native {
    /// Client addresses of the nodes, separated by commas.
    #[arg(long, env = "TRINE_ENDPOINTS", value_delimiter = ',', default_value = ENDPOINTS_DEFAULT)]
    pub(crate) endpoints: Vec<String>,
    /// TLS: file or directory with a client's certificate and the cluster's CA, or with the CA alone.
    #[arg(long, env = "TRINE_TLS_DIR", value_name = "PATH")]
    pub(crate) tls_dir: Option<PathBuf>,
    /// Connections, spread over the endpoints.
    #[arg(long, default_value_t = 16)]
    pub(crate) clients: usize,
    /// Requests in flight on each connection. In the open loop too, at most this times --clients are in flight.
    #[arg(long, visible_alias = "pipeline", default_value_t = 1)]
    pub(crate) in_flight: usize,
    /// Number of queues, locks or keys.
    #[arg(long, visible_alias = "keys", default_value_t = 64)]
    pub(crate) names: usize,
    /// Exponent of Zipf's law by which some names are used more often than others. Without it, all are used equally
    /// often.
    #[arg(long)]
    pub(crate) zipf: Option<f64>,
}

/// Parses `60s`, `500ms`, `1m 30s`, or a plain number of seconds.
///
/// # Errors
/// If the text is none of these.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>() {
        Ok(seconds) => Duration::try_from_secs_f64(seconds).map_err(|error| error.to_string()),
        Err(_) => humantime::parse_duration(text).map_err(|error| error.to_string()),
    }
}

/// Parses a number of rounds per second.
fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text.parse().map_err(|_| "not a number".to_owned())?;
    if rate > 0.0 && rate <= RATE_MAX { Ok(rate) } else { Err(format!("a rate is above 0 and at most {RATE_MAX}")) }
}

/// The name of a value on the command line.
pub(crate) fn name_of(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is hidden").get_name().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_units_or_are_seconds() {
        for (text, millis) in [("60s", 60_000), ("500ms", 500), ("5m", 300_000), ("10", 10_000), ("0.5", 500)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "-1", "5 parsecs", "1e99", "NaN"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_rate_is_positive_and_bounded() {
        assert_eq!(rate("0.5"), Ok(0.5));
        for text in ["0", "-3", "inf", "NaN", "fast", "1000001"] {
            assert!(rate(text).is_err(), "{text}");
        }
    }
}
