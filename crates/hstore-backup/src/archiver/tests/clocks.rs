//! Runs the archiver and restores under a clock that steps. The oracle knows the true time.
//!
//! Properties:
//! - A time restores the state of that time, or is refused.
//! - The times after the last correction are restored.
//! - Every state within the retention period can be restored, and older ones expire.

use hstore_core::error::ErrorCode;
use hstore_core::id::Revision;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

use super::bucket::Bucket;
use super::model::for_each_seed;
use super::writer::{SETTLE, Writer};
use super::*;
use crate::restore::RestorePoint;

const ROUNDS: usize = 12;
const RETENTION: Duration = Duration::from_mins(1);
const SKEWS_S: [i64; 7] = [0, 0, 0, 600, -600, -18_000, 63_000_000];

/// A true time, with the number of values that had been written by then.
type Moment = (Duration, usize);

async fn write(writer: &mut Writer, rng: &mut StdRng) -> Moment {
    writer.put(&rng.random::<u32>().to_string()).await;
    sleep(Duration::from_millis(rng.random_range(10..2000))).await;
    let moment = (TestClock::true_time(), writer.history().len());
    sleep(Duration::from_millis(rng.random_range(10..2000))).await;
    moment
}

async fn restore(bucket: &Bucket, time: Duration) -> Result<usize, ErrorCode> {
    let restored = bucket.restore(RestorePoint::Time(time.as_micros() as u64));
    restored.await.map(|it| it.len()).map_err(|it| it.code)
}

/// Checks that the oldest state which was current within the retention period is restorable.
async fn check_retained(bucket: &Bucket, moments: &[Moment]) {
    let oldest = TestClock::true_time().saturating_sub(RETENTION);
    let (_time, count) = moments.iter().find(|it| it.0 >= oldest).unwrap();
    let point = RestorePoint::Revision(Revision(*count as i64 + 1));
    let restored = bucket.restore(point).await;
    assert_eq!(restored.map(|it| it.len()), Ok(*count));
}

#[test]
fn archive_restores_under_wrong_clocks() {
    for_each_seed(async |mut rng, bucket, mut writer| {
        writer.set_retention("1m").await;
        let mut moments = vec![write(&mut writer, &mut rng).await];
        for round in 0..ROUNDS {
            if rng.random_bool(0.2) {
                writer.crash().await;
                writer.archive_to(&bucket, None);
                sleep(SETTLE).await;
            } else {
                TestClock::set_skew(*SKEWS_S.choose(&mut rng).unwrap());
            }
            for _ in 0..rng.random_range(1..5) {
                moments.push(write(&mut writer, &mut rng).await);
            }
            if round % 4 == 3 {
                check_retained(&bucket, &moments).await;
            }
        }
        TestClock::set_skew(0);
        let recovered = write(&mut writer, &mut rng).await;
        write(&mut writer, &mut rng).await;
        sleep(SETTLE).await;
        for &(time, count) in moments.iter().rev().step_by(2).take(8) {
            let restored = restore(&bucket, time).await;
            let allowed = [Ok(count), Err(ErrorCode::InvalidArgument)];
            assert!(allowed.contains(&restored), "{restored:?} for {count}");
        }
        assert_eq!(restore(&bucket, recovered.0).await, Ok(recovered.1));
        sleep(3 * RETENTION).await;
        assert_eq!(bucket.names(".snap").await.len(), 1);
    });
}
