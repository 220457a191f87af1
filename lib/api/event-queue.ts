/** Carries new entries for `weave events` from the features to the event log. */
import { announce, dependOn } from '../core/facts.ts';
import type { NetworkEvent } from './network-overview.ts';

/** The oldest events are dropped first. The log reads the queue only once the router is ready. */
const MAX_QUEUED_EVENTS = 200;

export class EventQueue {
  #events: NetworkEvent[] = [];

  /** Add every new source of events to test/unit/lib/health/event-sources.test.ts. */
  add(events: readonly NetworkEvent[]): void {
    if (events.length === 0) return;
    this.#events = [...this.#events, ...events].slice(-MAX_QUEUED_EVENTS);
    announce(this);
  }

  /** Removes and returns the events, oldest first. Their arrival is a fact. */
  take(): NetworkEvent[] {
    dependOn(this);
    return this.#events.splice(0);
  }
}
