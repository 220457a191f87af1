/**
 * Starts the lanes beside the first data plane. The kernel numbers the queues of a TAP device in
 * the order in which they are opened, and renumbers them when one closes. So lanes open theirs one
 * after the other, and they all end together.
 */
import { availableParallelism } from 'node:os';
import { errorText } from '../../../core/errors.js';
import { MAX_LANES } from '../../../core/limits.js';
import type { Logger } from '../../../core/log.js';
import { lanePort } from '../../../core/ports.js';
import type { SleeveOptions } from '../messages.js';
import { SleeveOverlay } from '../sleeve-overlay.js';
import type { Steering } from '../steering.js';
import { Lane } from './lane.js';

/** Each costs some 18 MB and a few heartbeats, and workloads need cores, too. */
export function usualLanes(): number {
  const cores = availableParallelism();
  return cores >= 16 ? MAX_LANES : cores >= 8 ? 1 : 0;
}

export interface LanesModules {
  /** Started with the same options, and the handles of `steering`. */
  readonly starting: Promise<SleeveOverlay>;
  readonly steering: Steering;
  readonly log: Logger;
  /** Only so many lanes run, for this reason. */
  readonly onFault: (running: number, reason: string) => void;
}

/** @returns those that could be started. @throws what the first data plane's start throws. */
export async function startLanes(
  count: number,
  options: SleeveOptions,
  { starting, steering, log, onFault }: LanesModules,
): Promise<readonly Lane[]> {
  // All threads load at once. Offloads are settings of the device, so lanes must have the same.
  let previous: Promise<unknown> = starting.then(({ failedOffloads: [failed] }) => {
    if (failed !== undefined)
      throw new Error(`${failed} failed its self-test and is not in --disable`);
  });
  const starts = Array.from({ length: count }, (_, index) => {
    const lane = index + 1;
    const own = { ...options, lane, port: lanePort(options.port, lane), offloadsTested: true };
    const start = SleeveOverlay.start(own, { log, openAfter: previous.then(() => {}) });
    previous = start;
    return start;
  });
  const results = await Promise.allSettled(starts);
  const first = await starting;
  const planes = results.flatMap((result) => (result.status === 'fulfilled' ? result.value : []));
  const refused = results[planes.length];
  if (refused?.status === 'rejected') onFault(planes.length, errorText(refused.reason));
  const lanes = planes.map((plane, index) => new Lane(index + 1, plane, steering));
  for (const [index, plane] of planes.entries()) {
    plane.onHeard = (heard) => first.hear(heard);
    plane.onDeviceEvent = (event) => {
      if (event.type === 'tap-opened') planes[index + 1]?.reopenTap();
      if (event.type !== 'loop-ended') return;
      for (const lane of lanes) lane.end(event.text);
      onFault(0, `a lane has stopped: ${event.text}`);
    };
  }
  first.lanes = planes;
  return lanes;
}
