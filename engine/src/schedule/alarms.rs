//! Alarms: the end of a delay, polls, rechecks, and contested vertices that have become quiet.

use std::cmp::Reverse;

use crate::clock::Moment;
use crate::report::ReportKind;
use crate::resource::{Cause, VertexTicket};
use crate::schedule::vertex::Phase;
use crate::schedule::{Alarm, Schedule};

impl Schedule {
    /// Handles all alarms up to this moment.
    pub(super) fn wake(&mut self, now: Moment) {
        while let Some(Reverse((time, slot, generation, alarm))) = self.alarms.peek().copied() {
            if time > now {
                break;
            }
            self.alarms.pop();
            let ticket = VertexTicket { slot, generation };
            if self.is_current(ticket) && !self.draining {
                self.handle_alarm(ticket, alarm, now);
            }
        }
    }

    fn handle_alarm(&mut self, ticket: VertexTicket, alarm: Alarm, now: Moment) {
        let slot = ticket.slot;
        let quiet = self.flapping_quiet_time;
        let vertex = &mut self.vertices[slot as usize];
        match alarm {
            Alarm::Delay => {
                if matches!(vertex.phase, Phase::Delayed(until) if until <= now) {
                    self.set_phase(slot, Phase::Idle);
                    self.update_vertex(slot, now);
                }
            }
            Alarm::Poll => {
                let interval = vertex.meta.poll.expect("only polled vertices have this alarm");
                self.alarms.push(Reverse((now.after(interval), slot, ticket.generation, Alarm::Poll)));
                self.raise(ticket, Cause::Poll, now);
            }
            Alarm::Recheck => {
                if vertex.recheck() {
                    self.raise(ticket, Cause::Poll, now);
                }
            }
            Alarm::Settle => match vertex.flap_detector.as_mut().and_then(|detector| detector.try_settle(now, quiet)) {
                Some(Ok(())) => {
                    let is_delayed = matches!(vertex.phase, Phase::Delayed(_));
                    self.push_reports(slot, vec![ReportKind::Settled], now);
                    if is_delayed {
                        self.set_phase(slot, Phase::Idle);
                        self.update_vertex(slot, now);
                    }
                }
                Some(Err(next_try)) => self.alarms.push(Reverse((next_try, slot, ticket.generation, Alarm::Settle))),
                None => {}
            },
        }
    }
}
