//! Runs the rows in order, each several times on Trine and on its peers, and prints the figures.

use std::process::ExitCode;
use std::time::Duration;

use crate::clock;
use crate::failure::Failure;

use super::Arguments;
use super::clusters::Clusters;
use super::contenders::{self, Contender, Title};
use super::figures::{Comparison, Sample, Trials, exit_code};
use super::rows::{ROWS, Row};
use super::{json, slow_disk, table};

/// How often each row runs, and for how long.
#[derive(Clone, Copy, Debug)]
struct Repetitions {
    runs: u32,
    seconds: Duration,
}

/// Runs the chosen rows and prints the table or the JSON array.
pub(super) async fn main(arguments: &Arguments) -> ExitCode {
    let compared = async {
        let rows = chosen(arguments)?;
        let delay = Duration::from_millis(arguments.sync_delay_ms.into());
        slow_disk::check_generator(delay)?;
        let clusters = Clusters::start(arguments, rows.iter().any(|row| !row.kind.is_cost())).await?;
        let code = if all_pass(contenders::checks(&rows, arguments, &clusters, delay)).await {
            compare_all(&rows, arguments, &clusters).await
        } else {
            ExitCode::FAILURE
        };
        clusters.stop().await.map(|()| code)
    };
    compared.await.unwrap_or_else(|failure| {
        eprintln!("trine-loadgen: {failure}");
        ExitCode::FAILURE
    })
}

/// The rows that were named, or all that can run.
fn chosen(arguments: &Arguments) -> Result<Vec<&'static Row>, Failure> {
    let obstacle = |row: &Row| {
        if arguments.sync_delay_ms > 0 && !row.kind.depends_on_syncs() {
            Some(format!("the row {} is not about syncs: run it without --sync-delay-ms", row.name))
        } else if arguments.trine.is_none() && row.kind.is_cost() {
            Some(format!("the row {} starts fresh clusters: name their binary with --trine", row.name))
        } else {
            None
        }
    };
    if let Some(text) = arguments.rows.iter().copied().find_map(obstacle) {
        return Err(Failure { name: "rows", unknown: false, text });
    }
    Ok(if arguments.rows.is_empty() {
        ROWS.iter().filter(|row| obstacle(row).is_none()).collect()
    } else {
        arguments.rows.clone()
    })
}

/// Checks the sync delay of each system, and shows the results on stderr.
async fn all_pass(checks: Vec<(Title, slow_disk::Check)>) -> bool {
    let mut passed = true;
    for ((name, _), check) in checks {
        match check.await {
            Ok(None) => {}
            Ok(Some(evidence)) => eprintln!("the delay reaches {name}: {evidence}"),
            Err(failure) => {
                eprintln!("trine-loadgen: {name}: {failure}");
                passed = false;
            }
        }
    }
    passed
}

async fn compare_all(rows: &[&'static Row], arguments: &Arguments, clusters: &Clusters) -> ExitCode {
    let repetitions = Repetitions { runs: arguments.runs, seconds: Duration::from_secs(arguments.seconds.into()) };
    let mut comparisons = Vec::new();
    for &row in rows {
        let (ours, peers) = contenders::of(row, arguments, clusters);
        if peers.is_empty() {
            eprintln!("trine-loadgen: {} has no peer among these systems, so only its runs are shown", row.name);
        }
        match compare(row, &ours, &peers, repetitions).await {
            Ok(compared) => comparisons.extend(compared),
            Err(failure) => {
                eprintln!("trine-loadgen: {}: Trine failed: {failure}", row.name);
                return ExitCode::FAILURE;
            }
        }
    }
    if arguments.json {
        println!("{}", json::json(&comparisons, arguments.sync_delay_ms));
        eprint!("{}", table::problems(&comparisons));
    } else {
        if arguments.sync_delay_ms > 0 {
            println!("Slow disks: each sync takes {} ms longer.\n", arguments.sync_delay_ms);
        }
        print!("{}", table::table(&comparisons));
    }
    ExitCode::from(exit_code(&comparisons))
}

/// Makes all runs of one row.
///
/// # Errors
/// If Trine cannot run it, because nothing can be compared then.
async fn compare(
    row: &'static Row,
    ours: &Contender,
    peers: &[Contender],
    repetitions: Repetitions,
) -> Result<Vec<Comparison>, Failure> {
    let mut our_trials = Trials::default();
    let mut their_trials = vec![Trials::default(); peers.len()];
    for run in 1..=repetitions.runs {
        let run_ours = async || {
            let sample = trial(ours, repetitions.seconds).await;
            show(row, run, repetitions, ours, &sample);
            sample
        };
        // A run is slowed by what the previous one has left to do, such as a checkpoint. So the order changes each time.
        let ours_is_first = run % 2 == 1;
        if ours_is_first {
            our_trials.add(Ok(run_ours().await?));
        }
        for (peer, trials) in peers.iter().zip(&mut their_trials) {
            // A peer that was absent once has no figures, so further runs would be in vain.
            if trials.absent().is_none() {
                let sample = trial(peer, repetitions.seconds).await;
                show(row, run, repetitions, peer, &sample);
                trials.add(sample.map_err(|failure| failure.to_string()));
            }
        }
        if !ours_is_first {
            our_trials.add(Ok(run_ours().await?));
        }
    }
    let compared = peers.iter().zip(their_trials).map(|(peer, theirs)| Comparison {
        row,
        ours: our_trials.clone(),
        peer: peer.name,
        durability: peer.durability,
        theirs,
    });
    Ok(compared.collect())
}

async fn trial(contender: &Contender, seconds: Duration) -> Result<Sample, Failure> {
    (contender.trial)(seconds, clock::run_number()).await
}

/// Shows the figures of a run on stderr as progress: all rows together take a quarter of an hour.
fn show(row: &Row, run: u32, repetitions: Repetitions, contender: &Contender, sample: &Result<Sample, Failure>) {
    let Repetitions { runs, .. } = repetitions;
    let work = row.name;
    let name = contender.name;
    match sample {
        Ok(sample) => {
            let shown = |ms: Option<f64>| ms.map_or_else(|| "-".into(), |ms| format!("{ms:.3}"));
            let p50 = shown(sample.p50_ms);
            let p99 = shown(sample.p99_ms);
            let (servers, client) = (shown(sample.server_us), shown(sample.client_us));
            let failed = sample.failed_share * 100.0;
            let bytes = sample.bytes.map_or_else(String::new, |bytes| format!(", {bytes:.0} bytes"));
            let limit = sample.limit_ms.map_or_else(String::new, |ms| format!(", limit {ms:.3} ms"));
            eprintln!(
                "{work} {run}/{runs} {name}: {:.0}/s, p50 {p50} ms, p99 {p99} ms, {servers} + {client} µs{bytes}, {failed:.2} % failed{limit}",
                sample.rate
            );
            for error in &sample.errors {
                eprintln!("{work} {run}/{runs} {name}: {error}");
            }
        }
        Err(failure) => eprintln!("{work} {run}/{runs} {name}: not there: {failure}"),
    }
}

#[cfg(all(test, feature = "peers"))]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::{Arc, Mutex};

    use bytes::Bytes;

    use super::super::peers::redis::{Persistence, Redis};
    use super::super::rows;
    use super::super::systems::{Store, System};
    use super::*;

    const REPETITIONS: Repetitions = Repetitions { runs: 3, seconds: Duration::from_millis(100) };

    /// A store in this process that rejects every `rejected_every`th write.
    #[derive(Clone, Default)]
    struct Memory {
        values: Arc<Mutex<BTreeMap<String, Bytes>>>,
        rejected_every: Option<u64>,
        misses: bool,
        writes: Arc<std::sync::atomic::AtomicU64>,
        trials: Arc<std::sync::atomic::AtomicU64>,
    }

    impl System for Memory {
        type Connection = ();

        fn addresses(&self) -> &[String] {
            &[]
        }

        async fn connect(&self, number: usize) -> Result<(), Failure> {
            self.trials.fetch_add(u64::from(number == 0), std::sync::atomic::Ordering::Relaxed);
            Ok(())
        }
    }

    impl Store for Memory {
        async fn write(&self, (): &(), key: &str, value: Bytes) -> Result<(), Failure> {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let write = 1 + self.writes.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
            if self.rejected_every.is_some_and(|every| write % every == 0) {
                return Err(Failure { name: "Full", unknown: false, text: "no room left".into() });
            }
            self.values.lock().unwrap().insert(key.into(), value);
            Ok(())
        }

        async fn read(&self, (): &(), key: &str) -> Result<bool, Failure> {
            Ok(self.values.lock().unwrap().contains_key(key) && !self.misses)
        }

        async fn warm(&self, (): &(), _key: &str) -> Result<(), Failure> {
            Ok(())
        }

        async fn remove(&self, (): &(), key: &str) -> Result<(), Failure> {
            self.values.lock().unwrap().remove(key);
            Ok(())
        }
    }

    fn contender(name: &'static str, system: impl Store + Clone, row: &'static Row) -> Contender {
        Contender::store((name, "this process"), system, row)
    }

    /// An address that nobody listens on: its port was free a moment ago.
    fn nobody() -> String {
        std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string()
    }

    fn parsed(compared: &[Comparison]) -> serde_json::Value {
        serde_json::from_str(&json::json(compared, 0)).unwrap()
    }

    #[tokio::test]
    async fn an_absent_peer_has_no_figures_and_the_exit_code_is_2() {
        let row = rows::find("write-owned-128").unwrap();
        let address = nobody();
        let (ours, twin) = (Memory::default(), Memory::default());
        let peers =
            [contender("away", Redis::new(&address, Persistence::None), row), contender("twin", twin.clone(), row)];
        let compared = compare(row, &contender("ours", ours.clone(), row), &peers, REPETITIONS).await.unwrap();
        assert_eq!(exit_code(&compared), 2);
        let json = parsed(&compared);
        for figure in ["peer_rate", "peer_p50_ms", "ratio"] {
            assert!(json[0][figure].is_null(), "{json}");
            assert!(json[1][figure].as_f64().is_some_and(|figure| figure > 0.0), "{json}");
        }
        assert!(json[0]["ours"].as_f64().is_some_and(|rate| rate > 0.0), "{json}");
        assert!(table::table(&compared).contains(&address), "it says where it looked");
        // In each run it connects for the preparation, as the first of its clients, and to clean up.
        let trials = |memory: &Memory| memory.trials.load(std::sync::atomic::Ordering::Relaxed);
        assert_eq!((trials(&ours), trials(&twin)), (3 * 3, 3 * 3));
        assert!(ours.values.lock().unwrap().is_empty(), "what a run made is removed");
    }

    #[tokio::test]
    async fn trine_and_its_peer_take_turns_to_run_first() {
        let row = rows::find("write-two-sharers").unwrap();
        let order = Arc::new(Mutex::new(Vec::new()));
        let recorded = |name| {
            let (inner, order) = (contender(name, Memory::default(), row), Arc::clone(&order));
            Contender::new((name, inner.durability), move |seconds, run| {
                order.lock().unwrap().push(name);
                (inner.trial)(seconds, run)
            })
        };
        compare(row, &recorded("ours"), &[recorded("peer")], REPETITIONS).await.unwrap();
        assert_eq!(*order.lock().unwrap(), ["ours", "peer", "peer", "ours", "ours", "peer"]);
    }

    #[tokio::test]
    async fn without_trine_there_is_no_comparison() {
        let row = rows::find("write-owned-128").unwrap();
        let ours = contender("ours", Redis::new(&nobody(), Persistence::None), row);
        let failure = compare(row, &ours, &[contender("twin", Memory::default(), row)], REPETITIONS).await.unwrap_err();
        assert_eq!(failure.name, "Connect");
    }

    #[tokio::test]
    async fn failures_are_shown_and_leave_no_ratio() {
        let row = rows::find("write-owned-128").unwrap();
        let failing = Memory { rejected_every: Some(10), ..Memory::default() };
        let peers = [contender("failing", failing, row)];
        let compared = compare(row, &contender("ours", Memory::default(), row), &peers, REPETITIONS).await.unwrap();
        let json = parsed(&compared);
        assert!(json[0]["ratio"].is_null() && json[0]["peer_rate"].is_f64(), "{json}");
        assert!(table::table(&compared).contains("Full: no room left"));
        assert_eq!(exit_code(&compared), 1);
    }

    #[tokio::test]
    async fn a_rate_covers_the_measured_seconds_alone() {
        let row = rows::find("write-two-sharers").unwrap();
        let compared =
            compare(row, &contender("ours", Memory::default(), row), &[], Repetitions { runs: 1, ..REPETITIONS })
                .await
                .unwrap();
        assert!(compared.is_empty());
        let sample = trial(&contender("ours", Memory::default(), row), Duration::from_millis(200)).await.unwrap();
        // Each write takes a millisecond or a little more. With those of the warm-up there would be over twice as many.
        assert!(sample.rate > 100.0 && sample.rate <= 1000.0, "{sample:?}");
        assert!(sample.p50_ms.is_some_and(|p50_ms| (1.0..10.0).contains(&p50_ms)), "{sample:?}");
    }

    #[tokio::test]
    async fn a_miss_counts_as_failed() {
        let row = rows::find("hit-1x50").unwrap();
        let missing = Memory { misses: true, ..Memory::default() };
        let sample = trial(&contender("missing", missing, row), Duration::from_millis(200)).await.unwrap();
        assert_eq!((sample.rate, sample.failed_share), (0.0, 1.0), "{sample:?}");
        assert!(sample.errors[0].starts_with("Miss: "), "{sample:?}");
        let hitting = trial(&contender("hitting", Memory::default(), row), Duration::from_millis(200)).await.unwrap();
        assert!(hitting.rate > 0.0 && hitting.errors.is_empty(), "{hitting:?}");
    }
}
