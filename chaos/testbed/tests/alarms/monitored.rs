//! A cluster that a real Prometheus scrapes.

use crate::observer::{Observer, Surface};
use crate::prometheus::{Prometheus, Ranges};
use crate::support::TestCluster;
use futures::future::LocalBoxFuture;
use mux_testbed::cluster::{ClusterOptions, Replica, SmallVolumes};
use std::any::{Any, type_name};
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// The number of lines of each log that a failure shows.
const LOG_LINES: usize = 25;

/// Something that happens to a cluster, or that an operator does.
pub(crate) type Step = Box<dyn for<'a> FnOnce(&'a mut MonitoredCluster) -> LocalBoxFuture<'a, ()>>;

pub(crate) fn boxed(step: impl AsyncFnOnce(&mut MonitoredCluster) + 'static) -> Step {
    Box::new(move |world| Box::pin(async move { step(world).await }))
}

#[derive(derive_more::Deref, derive_more::DerefMut)]
pub(crate) struct MonitoredCluster {
    /// Declared first, so that it stops before the cluster's directory is removed.
    prometheus: Prometheus,
    #[deref]
    #[deref_mut]
    world: TestCluster,
    /// The index of the replica that `muxcli` and the console query. By default, it is the first one that runs.
    pub(crate) queried: Option<usize>,
    /// Further flags for `muxcli status` and `muxcli doctor`, such as `--rpc`.
    pub(crate) muxcli_flags: Vec<String>,
    /// Present in a row with small volumes.
    pub(crate) volumes: Option<Arc<SmallVolumes>>,
    kept: Vec<Box<dyn Any>>,
}

impl MonitoredCluster {
    pub(crate) async fn start(ranges: Ranges, change: impl FnOnce(&mut ClusterOptions)) -> Self {
        let world = Box::pin(TestCluster::start(change)).await;
        let prometheus = Prometheus::start(&world.cluster, ranges);
        Self { prometheus, world, queried: None, muxcli_flags: Vec::new(), volumes: None, kept: Vec::new() }
    }

    /// Keeps a value for a later step, or until the test ends.
    pub(crate) fn keep<T: Any>(&mut self, value: T) {
        self.kept.push(Box::new(value));
    }

    /// Returns the first value of this type that was kept.
    pub(crate) fn take<T: Any>(&mut self) -> T {
        let at = self.kept.iter().position(|value| value.is::<T>());
        let at = at.unwrap_or_else(|| panic!("no step has kept a {}", type_name::<T>()));
        *self.kept.remove(at).downcast::<T>().unwrap()
    }

    /// Returns an observer of the replicas that run now.
    pub(crate) fn observer(&mut self) -> Observer {
        let cluster = &mut self.world.cluster;
        let queried = self.queried.or_else(|| cluster.replicas.iter_mut().position(Replica::is_up));
        Observer::new(cluster, queried.unwrap_or(0), &self.muxcli_flags, self.prometheus.address)
    }

    /// Makes Prometheus follow a change of the replicas, which takes it up to ten seconds.
    pub(crate) fn update_targets(&self) {
        self.prometheus.update_targets(&self.world.cluster);
    }

    /// Makes Prometheus drop the metrics whose names match, and no others.
    pub(crate) fn drop_metrics(&mut self, pattern: &str) {
        self.prometheus.drop_metrics(pattern);
    }

    /// Waits until Prometheus has scraped every replica and proxy that runs.
    pub(crate) async fn wait_scraped(&self) {
        Box::pin(self.prometheus.wait_scraped(&self.world.cluster)).await;
    }

    /// Prints what each surface shows now, and the end of each log.
    pub(crate) async fn print_diagnosis(&mut self) {
        let observer = self.observer();
        for surface in Surface::ALL {
            println!("--- {surface:?}");
            match observer.read(surface).await {
                Ok(reading) => {
                    reading.findings.iter().for_each(|finding| println!("{finding}"));
                    println!("{}", reading.json);
                }
                Err(error) => println!("cannot be read: {error:#}"),
            }
        }
        print_logs(&self.world.cluster.dir().join("logs"));
    }

    pub(crate) async fn check_ledger(self) {
        drop(self.prometheus);
        Box::pin(self.world.check_ledger()).await;
    }
}

fn print_logs(path: &Path) {
    if let Ok(entries) = fs::read_dir(path) {
        entries.flatten().for_each(|entry| print_logs(&entry.path()));
        return;
    }
    let log = String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
    let lines: Vec<_> = log.lines().collect();
    println!("--- {}\n{}", path.display(), lines[lines.len().saturating_sub(LOG_LINES)..].join("\n"));
}
