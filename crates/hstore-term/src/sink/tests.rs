//! Sinks whose destination is healthy, slow, stalled or full.

use super::*;

/// A destination with limited room, which fails with `error` once that is used up.
#[derive(Clone)]
struct Device {
    text: Arc<Mutex<String>>,
    room: Arc<Mutex<usize>>,
    error: io::ErrorKind,
    write_time: Duration,
}

impl Write for Device {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        thread::sleep(self.write_time);
        let mut room = lock(&self.room);
        let len = bytes.len().min(*room);
        if len == 0 {
            return Err(self.error.into());
        }
        *room -= len;
        lock(&self.text).push_str(str::from_utf8(&bytes[..len]).unwrap());
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn start(room: usize, error: io::ErrorKind, write_time: Duration) -> (Arc<Sink>, Device) {
    let device = Device {
        text: Arc::default(),
        room: Arc::new(Mutex::new(room)),
        error,
        write_time,
    };
    let sink = Sink::start(device.clone()).unwrap();
    sink.set_notice(|count| format!("dropped {count}\n"));
    (sink, device)
}

fn push_numbers(sink: &Sink, count: u64) {
    for number in 0..count {
        sink.push(format!("{number:0100}\n").as_bytes());
    }
}

#[track_caller]
fn await_ending(device: &Device, ending: &str) -> String {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !lock(&device.text).ends_with(ending) {
        assert!(Instant::now() < deadline, "no {ending:?}");
        thread::sleep(Duration::from_millis(10));
    }
    lock(&device.text).clone()
}

/// Checks that `text` has each number below `count` in order, or a notice in its place.
#[track_caller]
fn assert_accounted_for(text: &str, count: u64) {
    let mut next = 0;
    for line in text.lines() {
        if let Some(dropped) = line.strip_prefix("dropped ") {
            next += dropped.parse::<u64>().unwrap();
        } else {
            assert_eq!(line.parse(), Ok(next));
            next += 1;
        }
    }
    assert_eq!(next, count);
}

#[test]
fn flush_loses_no_line_of_a_working_destination() {
    let (sink, device) = start(usize::MAX, io::ErrorKind::Other, Duration::from_millis(1));
    push_numbers(&sink, 200);
    sink.flush_lines();
    assert_accounted_for(&lock(&device.text), 200);
    assert_eq!(sink.dropped(), 0);
}

#[test]
fn stalled_destination_gets_the_newest_lines_after_a_notice() {
    let (sink, device) = start(150, io::ErrorKind::WouldBlock, Duration::ZERO);
    push_numbers(&sink, 20_000);
    assert!(sink.dropped() > 10_000);
    *lock(&device.room) = usize::MAX;
    assert_accounted_for(&await_ending(&device, "019999\n"), 20_000);
}

#[test]
fn flush_gives_up_on_a_stalled_destination() {
    let (sink, device) = start(0, io::ErrorKind::WouldBlock, Duration::ZERO);
    push_numbers(&sink, 100);
    sink.flush_lines();
    *lock(&device.room) = usize::MAX;
    assert_accounted_for(&await_ending(&device, "099\n"), 100);
}

#[test]
fn flush_skips_the_backlog_of_a_slow_destination_to_write_the_last_line() {
    let (sink, device) = start(usize::MAX, io::ErrorKind::Other, Duration::from_millis(5));
    push_numbers(&sink, 5000);
    sink.flush_lines();
    assert_accounted_for(&lock(&device.text), 5000);
    assert!(sink.dropped() > 0);
}

#[test]
fn full_disk_gets_a_notice_on_a_new_line_once_it_has_room() {
    let (sink, device) = start(6, io::ErrorKind::StorageFull, Duration::ZERO);
    for line in ["one\n", "two\n", "three\n"] {
        sink.push(line.as_bytes());
    }
    sink.flush_lines();
    assert_eq!(sink.dropped(), 2);
    *lock(&device.room) = usize::MAX;
    assert_eq!(await_ending(&device, "2\n"), "one\ntw\ndropped 2\n");
}
