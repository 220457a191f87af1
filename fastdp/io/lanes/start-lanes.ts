/**
 * Starts the lanes, which are additional data plane threads that run alongside the primary thread.
 * The kernel numbers TAP queues in the order they are opened, and renumbers them when a queue
 * closes. Lanes therefore open their queues one after another, and if one lane stops, all lanes
 * must stop.
 */
import { availableParallelism } from 'node:os';
import { errorText } from '../../../core/errors.js';
import { MAX_EXTRA_DATA_PLANE_THREADS } from '../../../core/limits.js';
import type { Logger } from '../../../core/log.js';
import { getExtraThreadUdpPort } from '../../../core/ports.js';
import type { DataPlaneThreadOptions } from '../messages.js';
import { SleeveOverlay } from '../sleeve-overlay.js';
import type { TapQueueSteering } from '../steering.js';
import { ExtraThreadTransport } from './lane.js';

/**
 * Returns the default number of lanes (additional data plane threads) for this host's CPU count.
 * Each lane uses about 18 MB and competes with workloads for CPU.
 */
export function getDefaultExtraThreadCount(): number {
  const cores = availableParallelism();
  return cores >= 16 ? MAX_EXTRA_DATA_PLANE_THREADS : cores >= 8 ? 1 : 0;
}

export interface ExtraThreadStartupDeps {
  /**
   * Resolves to the primary data plane once it has started. The primary data plane must use the
   * same options and TAP queue steering as the additional threads.
   */
  readonly starting: Promise<SleeveOverlay>;
  readonly steering: TapQueueSteering;
  readonly log: Logger;
  /**
   * Called when an additional data plane thread fails to start or stops. `running` is the number of
   * additional threads that are still running.
   */
  readonly onError: (running: number, reason: string) => void;
}

/**
 * Starts up to `count` lanes (additional data plane threads) and returns the lanes that started.
 * Rejects if the primary data plane fails to start.
 */
export async function startExtraDataPlaneThreads(
  count: number,
  options: DataPlaneThreadOptions,
  { starting, steering, log, onError: onFault }: ExtraThreadStartupDeps,
): Promise<readonly ExtraThreadTransport[]> {
  // Do not start additional threads if an offload failed its self-test on the primary thread.
  // Offloads are settings of the shared TAP device, so all threads must use the same offloads.
  let previous: Promise<unknown> = starting.then(({ failedOffloads: [failed] }) => {
    if (failed !== undefined)
      throw new Error(
        `the ${failed} offload failed its self-test; add it to --disable to use additional data plane threads`,
      );
  });
  const starts = Array.from({ length: count }, (_, index) => {
    const lane = index + 1;
    const laneOptions = {
      ...options,
      lane,
      port: getExtraThreadUdpPort(options.port, lane),
      offloadsTested: true,
    };
    const start = SleeveOverlay.start(laneOptions, { log, openAfter: previous.then(() => {}) });
    previous = start;
    return start;
  });
  const results = await Promise.allSettled(starts);
  const first = await starting;
  const planes = results.flatMap((result) => (result.status === 'fulfilled' ? result.value : []));
  const refused = results[planes.length];
  if (refused?.status === 'rejected') onFault(planes.length, errorText(refused.reason));
  const lanes = planes.map((plane, index) => new ExtraThreadTransport(index + 1, plane, steering));
  for (const [index, plane] of planes.entries()) {
    plane.onHeard = (heard) => first.learnFromLane(heard);
    plane.onDeviceEvent = (event) => {
      if (event.type === 'tap-opened') planes[index + 1]?.reopenTap();
      if (event.type !== 'loop-ended') return;
      for (const lane of lanes) lane.end(event.text);
      onFault(0, `an additional data plane thread has stopped: ${event.text}`);
    };
  }
  first.lanes = planes;
  return lanes;
}
