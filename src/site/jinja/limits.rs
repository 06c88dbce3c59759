//! The thread on which a graph is expanded. It has the same stack and the same CPU time in every command and in the
//! agent, so a template that `validate` accepts cannot overflow the stack of a host.

use std::cell::Cell;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use tokio::time::Instant;

/// Most CPU time of one expansion. Waits do not count, so a starved host refuses no graph that an idle one accepts.
pub(crate) const EXPANSION_TIME_MAX: Duration = Duration::from_secs(20);
/// Most steps of one expression or template. 64 bytes of new text count as a step, so this also limits memory.
pub(super) const STEPS_MAX: u64 = 3_000_000;
/// Only the pages that are used cost memory. The longest chain of `elif` needs a third of it without optimization.
const STACK_BYTES: usize = 96 << 20;
/// How much of it a comparison or a print of lists that contain each other may use.
const NESTED_VALUE_STACK_BYTES: usize = STACK_BYTES / 4;

/// The CPU time that this thread may still use.
#[derive(Clone, Copy)]
struct CpuBudget {
    /// On the CPU clock of the thread.
    end: Duration,
    /// Reading that clock is a system call, and it runs no faster than real time. So it is not read before this.
    earliest_end: Instant,
}

impl CpuBudget {
    fn starting_now(time: Duration) -> Self {
        Self { end: thread_cpu_time() + time, earliest_end: Instant::now() + time }
    }

    fn is_spent(&mut self) -> bool {
        let now = Instant::now();
        if now < self.earliest_end {
            return false;
        }
        let left = self.end.saturating_sub(thread_cpu_time());
        self.earliest_end = now + left;
        left.is_zero()
    }
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().expect("CPU time is not negative")
}

#[derive(Clone, Copy)]
struct ThreadLimits {
    cpu: CpuBudget,
    stack_start: usize,
}

thread_local! {
    static LIMITS: Cell<Option<ThreadLimits>> = const { Cell::new(None) };
}

fn stack_position() -> usize {
    let marker = 0_u8;
    std::ptr::from_ref(std::hint::black_box(&marker)).addr()
}

/// Runs an expansion on a thread of its own, and waits for it.
///
/// # Errors
/// The thread cannot be started.
pub(crate) fn run_bounded<T: Send>(expand: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    std::thread::scope(|scope| {
        let thread =
            std::thread::Builder::new().name("expand".into()).stack_size(STACK_BYTES).spawn_scoped(scope, || {
                let cpu = CpuBudget::starting_now(EXPANSION_TIME_MAX);
                LIMITS.set(Some(ThreadLimits { cpu, stack_start: stack_position() }));
                expand()
            })?;
        Ok(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

pub(crate) fn is_out_of_cpu_time() -> bool {
    let Some(mut limits) = LIMITS.get() else { return false };
    let is_spent = limits.cpu.is_spent();
    LIMITS.set(Some(limits));
    is_spent
}

pub(super) fn is_stack_deep() -> bool {
    LIMITS.get().is_some_and(|limits| limits.stack_start.abs_diff(stack_position()) > NESTED_VALUE_STACK_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn computing_spends_the_budget_and_waiting_does_not() {
        let time = Duration::from_millis(200);
        let start = thread_cpu_time();
        let mut budget = CpuBudget::starting_now(time);
        mgmt_testkit::wait::delay_for(2 * time);
        assert!(!budget.is_spent());
        while thread_cpu_time() < start + 2 * time {}
        assert!(budget.is_spent());
    }
}
