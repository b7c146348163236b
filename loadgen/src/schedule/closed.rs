//! The closed loop: each worker begins its next round when its previous one has ended.

use std::sync::Arc;

use tokio::task::JoinSet;

use super::{PAUSE_AFTER_FAILURE, Window};
use crate::measurements::Measurements;
use crate::workload::{Worker, Workload};

/// Runs every worker until the window ends.
pub(super) async fn run<W: Workload>(
    workload: &Arc<W>,
    workers: Vec<Worker<W::Connection>>,
    window: &Arc<Window>,
) -> Vec<Measurements> {
    let mut tasks = JoinSet::new();
    for mut worker in workers {
        let workload = Arc::clone(workload);
        let window = Arc::clone(window);
        tasks.spawn(async move {
            while !window.is_over() {
                if !workload.round(&mut worker).await {
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                    worker.follow_cluster(&*workload).await;
                }
                worker.rounds += 1;
            }
            worker.measurements
        });
    }
    tasks.join_all().await
}
