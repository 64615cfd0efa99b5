use std::{
    any::TypeId,
    sync::{
        Barrier,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
};

use futures_util::{FutureExt as _, future::join_all};
use tokio::sync::oneshot;

use super::{
    queues::{CpuQueueId, CpuScheduler, MAX_WAIT},
    *,
};

fn kind<T: 'static>(class: CpuJobClass) -> CpuQueueId {
    let closure = TypeId::of::<T>();
    CpuQueueId { closure, class }
}

fn push(queues: &mut CpuScheduler, kind: CpuQueueId) -> bool {
    queues.push(kind, Box::new(|| ()), Instant::now()).is_ok()
}

fn start(queues: &mut CpuScheduler) -> Option<CpuQueueId> {
    queues.start_next().map(|(kind, _)| kind)
}

#[test]
fn long_work_leaves_a_thread_and_so_does_one_kind_of_short_work() {
    let (keys, more_keys) = (
        kind::<u8>(CpuJobClass::Long),
        kind::<u16>(CpuJobClass::Long),
    );
    let login = kind::<u32>(CpuJobClass::Short);
    let mut queues = CpuScheduler::new(2, 1000);
    for _ in 0..300 {
        assert!(push(&mut queues, keys) && push(&mut queues, more_keys));
    }
    assert_eq!(std::iter::from_fn(|| start(&mut queues)).count(), 2);
    assert!((0..3).all(|_| push(&mut queues, login)));
    let started: Vec<_> = std::iter::from_fn(|| start(&mut queues)).collect();
    assert!(started == [login, login]);
}

#[test]
fn background_work_is_neither_rejected_nor_starved() {
    let (keys, job) = (
        kind::<u8>(CpuJobClass::Long),
        kind::<u16>(CpuJobClass::Background),
    );
    let mut queues = CpuScheduler::new(1, 100);
    assert_eq!((0..150).filter(|_| push(&mut queues, keys)).count(), 100);
    assert!((0..150).all(|_| push(&mut queues, job)));
    for expected in [job, keys, job, keys] {
        assert!(start(&mut queues) == Some(expected));
        queues.finish(expected);
    }
    assert!(push(&mut queues, kind::<u32>(CpuJobClass::Short)));
}

#[test]
fn a_queue_that_moves_too_slowly_is_full() {
    let (mut queues, now) = (CpuScheduler::new(1, 100), Instant::now());
    let mut push_at = |at| {
        queues
            .push(kind::<u8>(CpuJobClass::Long), Box::new(|| ()), at)
            .is_ok()
    };
    assert!(push_at(now) && push_at(now + MAX_WAIT / 2));
    assert!(!push_at(now + MAX_WAIT));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn other_tasks_continue_beside_work_in_place() {
    let runtime = tokio::runtime::Handle::current();
    let work = offload_if_heavy_throttled(true, move || {
        let (sender, received) = mpsc::channel();
        runtime.spawn(async move { sender.send(7) });
        received.recv().unwrap()
    });
    assert_eq!(tokio::spawn(work).await.unwrap(), 7);
}

#[tokio::test]
async fn a_full_queue_rejects_and_abandoned_work_makes_room_and_never_runs() {
    static RUNS: AtomicUsize = AtomicUsize::new(0);
    let pool = CpuPool::new(1, 2, || ());
    let ((started, has_started), (release, released)) = (oneshot::channel(), mpsc::channel());
    let mut blocker = Box::pin(pool.run(CpuJobClass::Long, move || {
        started.send(()).unwrap();
        released.recv().unwrap()
    }));
    assert!((&mut blocker).now_or_never().is_none());
    has_started.await.unwrap();

    let count = || Box::pin(pool.run(CpuJobClass::Long, || RUNS.fetch_add(1, Ordering::SeqCst)));
    let (mut abandoned, mut first, mut second) = (count(), count(), count());
    assert!((&mut abandoned).now_or_never().is_none());
    assert!((&mut first).now_or_never().is_none());
    assert!(matches!(count().await, Err(Failure::Overloaded(_))));
    drop(abandoned);
    assert!((&mut second).now_or_never().is_none());
    assert_eq!(pool.run(CpuJobClass::Short, || 7).await, Ok(7));

    release.send(1).unwrap();
    assert_eq!(blocker.await, Ok(1));
    assert_eq!((first.await, second.await), (Ok(0), Ok(1)));
    assert_eq!(RUNS.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn all_threads_are_used_and_survive_panics() {
    static THREADS: AtomicUsize = AtomicUsize::new(0);
    static ALL: Barrier = Barrier::new(3);
    let pool = CpuPool::new(3, 100, || {
        THREADS.fetch_add(1, Ordering::SeqCst);
    });
    for _ in 0..20 {
        let failed: Result<(), _> = pool.run(CpuJobClass::Long, || panic!("on purpose")).await;
        assert!(matches!(failed, Err(Failure::Internal(_))));
        let together = (0..3).map(|_| pool.run(CpuJobClass::Long, || ALL.wait().is_leader()));
        assert!(join_all(together).await.contains(&Ok(true)));
    }
    assert!((3..=4).contains(&THREADS.load(Ordering::SeqCst)));
}

#[tokio::test]
async fn a_batch_keeps_its_order_and_stops_at_an_error() {
    let doubled = map_on_cpu_pool((0..10_000).collect(), |item: u32| Ok(item * 2)).await;
    assert!(doubled.unwrap().into_iter().eq((0..20_000).step_by(2)));
    let failed = map_on_cpu_pool(vec![1, 2, 3], |item| match item {
        1 => Ok(()),
        2 => Err(Failure::Denied),
        _ => panic!("after the error"),
    });
    assert_eq!(failed.await, Err(Failure::Denied));
}

#[tokio::test]
async fn a_batch_gives_up_its_thread_after_a_slice() {
    let ((seen, mut items), (release, released)) =
        (tokio::sync::mpsc::unbounded_channel(), mpsc::channel());
    let mut batch = Box::pin(map_on_cpu_pool(vec![1, 2, 3], move |item| {
        released.recv().unwrap_or(());
        let started = Instant::now();
        while started.elapsed() < TIME_SLICE {
            std::hint::spin_loop();
        }
        seen.send(item).unwrap();
        Ok(())
    }));
    assert!((&mut batch).now_or_never().is_none());
    release.send(()).unwrap();
    drop(release);
    assert_eq!(items.recv().await, Some(1));
    drop(batch);
    assert_eq!(items.recv().await, None);
}
