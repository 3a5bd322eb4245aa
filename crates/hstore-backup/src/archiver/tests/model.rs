//! Runs the real archiver and restore under random faults.
//!
//! Properties:
//! - A restore that succeeds yields a prefix of one cluster's history.
//! - If a status says restorable, the restore is that cluster's history up to the archived index.
//!   Only after a lost object or beside a second writer does the leader get time to notice.
//! - Without a second writer, the backup recovers, and `verify` finds nothing but lost objects.

use std::sync::atomic::Ordering;

use hstore_core::id::Revision;
use object_store::ObjectStoreExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::bucket::Bucket;
use super::writer::{SETTLE, Writer, simulate};
use super::*;
use crate::restore::{RestorePoint, verify};

const CHECKS: usize = 5;
const STEPS_PER_CHECK: usize = 12;

/// `HSTORE_TEST_ARCHIVE_SEEDS` is a range such as `0..200`, which `cargo xtask soak` runs.
pub(super) fn for_each_seed(
    test: impl AsyncFn(StdRng, Arc<Bucket>, Writer) + Copy + Send + 'static,
) {
    let seeds = std::env::var("HSTORE_TEST_ARCHIVE_SEEDS").unwrap_or_else(|_| "0..8".to_owned());
    let (first, end) = seeds.split_once("..").expect("the seeds are FIRST..END");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let run =
            async move |bucket, writer| test(StdRng::seed_from_u64(seed), bucket, writer).await;
        // A panic shows the name of its thread.
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        thread.spawn(move || simulate(run)).unwrap().join().unwrap();
    }
}

#[test]
fn restorable_archive_restores_under_random_faults() {
    for_each_seed(async |mut rng, bucket, writer| {
        let model = Model {
            writers_max: rng.random_range(1..=2),
            rng,
            bucket,
            writers: vec![(writer.status(), writer)],
            lost_at: None,
        };
        model.run().await;
    });
}

struct Model {
    rng: StdRng,
    bucket: Arc<Bucket>,
    /// Each cluster, with the outdated status that its next leader starts from.
    writers: Vec<(ArchiveStatus, Writer)>,
    writers_max: usize,
    /// When an object was last lost, or a status from before that was inherited.
    lost_at: Option<Instant>,
}

impl Model {
    async fn run(mut self) {
        let retention = ["5s", "20s", "1h", "1h", "1h"]
            .choose(&mut self.rng)
            .unwrap();
        self.writers[0].1.set_retention(retention).await;
        for _ in 0..CHECKS {
            for _ in 0..STEPS_PER_CHECK {
                self.step().await;
                sleep(Duration::from_millis(self.rng.random_range(0..900))).await;
            }
            self.check().await;
        }
        let [(_, writer)] = &self.writers[..] else {
            return;
        };
        self.bucket.denies_deletes.store(false, Ordering::Relaxed);
        self.bucket.failing_writes.lock().unwrap().clear();
        sleep(SETTLE).await;
        let deadline = Instant::now() + Duration::from_mins(6);
        while writer.status().error.is_some() || !writer.status().is_restorable {
            assert!(Instant::now() < deadline, "{:?}", writer.status());
            sleep(INTERVAL).await;
        }
        writer.assert_restorable(&self.bucket).await;
        let mut problems = verify(&self.bucket.archive().await.unwrap()).await;
        // A log that was purged during an outage leaves a gap too.
        let has_gap = self.lost_at.is_some() || writer.status().gap.is_some();
        problems.retain(|it| !(has_gap && it.message.contains("lacks log entries")));
        assert_eq!(problems, []);
    }

    async fn step(&mut self) {
        let rng = &mut self.rng;
        let bucket = &self.bucket;
        let count = self.writers.len();
        let (fetched, writer) = &mut self.writers[rng.random_range(0..count)];
        match rng.random_range(0..22) {
            0 => {
                writer.crash().await;
                writer.archive_to(bucket, None);
            }
            // The new leader archives again what its predecessor has not reported.
            1 | 2 => {
                writer.archive_to(bucket, Some(fetched.clone()));
                self.lost_at = self.lost_at.map(|_| Instant::now());
            }
            3..=5 => *fetched = writer.status(),
            6 => {
                let delay = Duration::from_millis(rng.random_range(0..3000));
                let failures = vec![rng.random_bool(0.7).then_some(delay); rng.random_range(1..4)];
                *bucket.failing_writes.lock().unwrap() = failures;
            }
            7 => bucket.denies_deletes.store(rng.random(), Ordering::Relaxed),
            8 | 11 => {
                let part = *[".snap", "head"]
                    .get(rng.random_range(0..8))
                    .unwrap_or(&"/log/");
                let names = bucket.names(part).await;
                if let Some(name) = names[names.len().saturating_sub(4)..].choose(rng) {
                    bucket.objects.delete(name).await.unwrap();
                    self.lost_at = Some(Instant::now());
                }
            }
            9 if count < self.writers_max => {
                let status = rng.random_bool(0.5).then(|| writer.status());
                let mut copy = writer.copy().await;
                if rng.random() {
                    writer.crash().await;
                    writer.archive_to(bucket, status.clone());
                }
                copy.archive_to(bucket, status);
                self.writers.push((copy.status(), copy));
            }
            10 => writer.put_secret().await,
            _ => {
                for _ in 0..rng.random_range(1..4) {
                    writer.put(&rng.random::<u32>().to_string()).await;
                }
            }
        }
    }

    async fn check(&mut self) {
        let last = self.writers[0].1.history().len() as i64 + 1;
        let revision = Revision((last - self.rng.random_range(0..8)).max(1));
        if let Ok(restored) = self.restore(RestorePoint::Revision(revision)).await {
            assert_eq!(restored.len() as i64 + 1, revision.0);
        }
        if self.writers.len() > 1 {
            self.await_no_change().await;
        } else if let Some(lost_at) = self.lost_at {
            tokio::time::sleep_until(lost_at + SETTLE).await;
        }
        let restored = self.restore(RestorePoint::Latest).await;
        for (_, writer) in self.writers.iter().filter(|it| it.1.status().is_restorable) {
            let is_restored = restored.as_ref().is_ok_and(|it| writer.is_restored_by(it));
            let names = self.bucket.names("").await;
            assert!(
                is_restored,
                "{:?} but {restored:?} from {names:#?}",
                writer.status()
            );
        }
    }

    /// Waits until each writer has had time to notice the other's last segment.
    async fn await_no_change(&self) {
        let mut names = None;
        while names.replace(self.bucket.names("/log/").await) != names {
            sleep(SETTLE).await;
        }
    }

    async fn restore(
        &self,
        point: RestorePoint,
    ) -> Result<Vec<Bytes>, hstore_core::error::CodedError> {
        let restored = self.bucket.restore(point).await?;
        let mut histories = self.writers.iter().map(|it| it.1.history());
        assert!(
            histories.any(|it| it.starts_with(&restored)),
            "{point} mixes histories"
        );
        Ok(restored)
    }
}
