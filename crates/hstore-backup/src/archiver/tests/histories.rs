//! Second writers, lost and damaged objects, and failing retention, one scenario at a time.

use object_store::ObjectStore as _;

use std::sync::atomic::Ordering;

use hstore_core::id::Revision;
use object_store::ObjectStoreExt as _;

use super::bucket::Bucket;
use super::writer::{SETTLE, simulate};
use super::*;
use crate::format::{Segment, decode_chained, encode_chained};
use crate::restore::{RestorePoint, verify};

/// Changes the last segment, and gives it a valid checksum.
async fn rewrite_last_segment(bucket: &Bucket, change: fn(&mut Segment)) {
    let path = bucket.names("/log/").await.pop().unwrap();
    let Some(ObjectName::Segment(name)) = ObjectName::parse(path.as_ref()) else {
        panic!("{path} is not a segment");
    };
    let mut segment = decode_chained(&name, bucket.read(&path).await).unwrap();
    change(&mut segment);
    let Segment { entries, links } = segment;
    let (_, bytes) = encode_chained(name.cluster, name.last.revision, &entries, &links).unwrap();
    bucket.objects.put(&path, bytes.into()).await.unwrap();
}

async fn assert_rejected(bucket: &Bucket, reason: &str) {
    let error = bucket.restore(RestorePoint::Latest).await.unwrap_err();
    assert!(error.message.contains(reason), "{error}");
    let problems = verify(&bucket.archive().await.unwrap()).await;
    assert_eq!(problems[0].message, error.message);
}

#[test]
fn copy_cannot_take_the_archive_from_an_idle_original() {
    simulate(async |bucket, mut original| {
        let mut copy = original.copy().await;
        copy.archive_to(&bucket, None);
        copy.put("copy").await;
        sleep(SETTLE).await;
        copy.assert_diverged();
        original.put_slowly(&["original"]).await;
        original.assert_restorable(&bucket).await;
        let archive = bucket.archive().await.unwrap();
        assert_eq!(archive.divergence_warnings().await.len(), 1);
    });
}

#[test]
fn writer_that_finds_another_head_stops_before_it_writes() {
    simulate(async |bucket, mut original| {
        // With a status, as in a cloned virtual machine, the copy does not wait.
        let mut copy = original.copy().await;
        copy.put("copy").await;
        copy.archive_to(&bucket, Some(original.status()));
        sleep(INTERVAL / 2).await;
        original.put_slowly(&["original"]).await;
        original.assert_diverged();
        sleep(SETTLE).await;
        copy.assert_restorable(&bucket).await;
    });
}

#[test]
fn simultaneous_writers_both_stop_and_only_the_common_history_restores() {
    simulate(async |bucket, mut original| {
        original.put_slowly(&["common"]).await;
        original.archiver = None;
        let mut copies = [original.copy().await, original.copy().await];
        for copy in &mut copies {
            copy.archive_to(&bucket, None);
        }
        sleep(SETTLE).await;
        copies[0].put("one").await;
        copies[1].put("two").await;
        copies[1].put("three").await;
        sleep(SETTLE).await;
        for copy in &copies {
            copy.assert_diverged();
        }
        assert_rejected(&bucket, "disagree about log entry").await;
        let common = bucket.restore(RestorePoint::Revision(Revision(2))).await;
        assert_eq!(common, Ok(original.history()));
    });
}

#[test]
fn segment_of_another_history_is_rejected_without_an_overlap() {
    simulate(async |_bucket, original| {
        let buckets: [Arc<Bucket>; 2] = Default::default();
        for (bucket, value) in buckets.iter().zip(["one", "two"]) {
            let mut copy = original.copy().await;
            copy.archive_to(bucket, None);
            sleep(SETTLE).await;
            copy.put_slowly(&[value, "last"]).await;
        }
        let [bucket, other] = buckets;
        let own = bucket.names("/log/").await.pop().unwrap();
        bucket.objects.delete(&own).await.unwrap();
        let name = other.names("/log/").await.pop().unwrap();
        let bytes = other.read(&name).await;
        bucket.objects.put(&name, bytes.into()).await.unwrap();
        assert_rejected(&bucket, "continues a different history").await;
        let earlier = bucket.restore(RestorePoint::Revision(Revision(2))).await;
        assert_eq!(earlier.unwrap(), ["one"]);
    });
}

#[test]
fn hashes_are_compared_again_after_a_secret_and_after_a_segment_without_any() {
    simulate(async |bucket, mut writer| {
        writer.put_secret().await;
        writer.put_slowly(&["old release"]).await;
        rewrite_last_segment(&bucket, |segment| segment.links.clear()).await;
        writer.archive_to(&bucket, Some(writer.status()));
        writer.put_secret().await;
        writer.put_slowly(&["new release"]).await;
        writer.assert_restorable(&bucket).await;
        assert_eq!(bucket.names(".snap").await.len(), 1);
        assert_eq!(verify(&bucket.archive().await.unwrap()).await, []);

        let falsify = |it: &mut Segment| it.links.last_mut().unwrap().state_hash = Some(1);
        rewrite_last_segment(&bucket, falsify).await;
        assert_rejected(&bucket, "another state hash").await;
        // The next leader supersedes the hashes of a damaged predecessor.
        writer.archive_to(&bucket, Some(writer.status()));
        sleep(SETTLE).await;
        writer.assert_restorable(&bucket).await;
    });
}

#[test]
fn lost_or_truncated_object_is_superseded_by_a_snapshot() {
    for (part, is_lost) in [("-r3-", true), ("-r3-", false), (".snap", false)] {
        simulate(async |bucket, mut writer| {
            writer.put_slowly(&["a", "b", "c"]).await;
            let name = bucket.names(part).await.remove(0);
            bucket.objects.delete(&name).await.unwrap();
            if !is_lost {
                bucket.objects.put(&name, "hstr".into()).await.unwrap();
            }
            sleep(SETTLE).await;
            writer.assert_restorable(&bucket).await;
            assert_eq!(writer.status().gap.is_some(), is_lost);
            assert_eq!(bucket.names(".snap").await.len(), 2);
        });
    }
}

#[test]
fn snapshots_continue_without_deletes_and_deletes_without_writes() {
    simulate(async |bucket, mut writer| {
        bucket.denies_deletes.store(true, Ordering::Relaxed);
        writer.set_retention("2s").await;
        writer.put_slowly(&["value"; 12]).await;
        assert!(bucket.names(".snap").await.len() >= 8);
        assert!(writer.status().error.unwrap().contains("Expired objects"));
        writer.assert_restorable(&bucket).await;

        *bucket.failing_writes.lock().unwrap() = vec![None; 1000];
        sleep(SETTLE).await;
        bucket.denies_deletes.store(false, Ordering::Relaxed);
        sleep(Duration::from_mins(1)).await;
        assert_eq!(bucket.names(".snap").await.len(), 1);
    });
}

#[test]
fn time_after_the_correction_of_a_fast_clock_is_restorable() {
    simulate(async |bucket, mut writer| {
        TestClock::set_skew(1800);
        writer.put_slowly(&["ahead"]).await;
        TestClock::set_skew(0);
        writer.put_slowly(&["corrected"]).await;
        sleep(SETTLE).await;
        let expected = bucket.restore(RestorePoint::Latest).await.unwrap();
        let time = RestorePoint::Time(TestClock::true_time().as_micros() as u64);
        sleep(INTERVAL).await;
        writer.put_slowly(&["later"]).await;
        assert_eq!(bucket.restore(time).await.unwrap(), expected);
    });
}

#[test]
fn snapshot_from_a_fast_clock_expires() {
    simulate(async |bucket, mut writer| {
        writer.set_retention("40s").await;
        TestClock::set_skew(1800);
        writer.put_slowly(&["ahead"]).await;
        TestClock::set_skew(0);
        writer.put_slowly(&["corrected"]).await;
        sleep(SETTLE).await;
        assert_eq!(bucket.names(".snap").await.len(), 3);
        sleep(Duration::from_mins(2)).await;
        assert_eq!(bucket.names(".snap").await.len(), 1);
        writer.assert_restorable(&bucket).await;
    });
}

#[test]
fn backup_fails_while_a_restore_could_not_read_it() {
    simulate(async |bucket, mut writer| {
        writer.put_slowly(&["value"]).await;
        for is_denied in [true, false] {
            bucket.denies_ranges.store(is_denied, Ordering::Relaxed);
            sleep(Duration::from_secs(70)).await;
            let error = writer.status().error;
            assert_eq!(
                error.map(|it| it.starts_with("cannot restore from")),
                is_denied.then_some(true)
            );
        }
        let objects: Vec<_> = futures::TryStreamExt::try_collect(bucket.objects.list(None))
            .await
            .unwrap();
        for object in objects
            .iter()
            .filter(|it| it.location.as_ref().contains("snap"))
        {
            let zeros = vec![0; object.size as usize];
            bucket
                .objects
                .put(&object.location, zeros.into())
                .await
                .unwrap();
        }
        sleep(Duration::from_secs(70)).await;
        assert!(writer.status().error.unwrap().contains("it is damaged"));
    });
}
