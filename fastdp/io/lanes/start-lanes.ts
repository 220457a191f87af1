/**
 * Starts the lanes. The kernel numbers TAP queues in the order they are opened, and renumbers them
 * when a queue closes. Lanes therefore open their queues one after another, and if one lane stops,
 * all lanes must stop.
 */
import { errorText } from '../../../lib/core/errors.ts';
import type { Logger } from '../../../lib/core/log.ts';
import { getLaneUdpPort } from '../../../lib/core/mesh-ports.ts';
import { SleeveTransport } from '../sleeve-transport.ts';
import type { TapQueueSteering } from '../tap-queue-steering.ts';
import type { DataPlaneThreadOptions } from '../thread-messages.ts';
import { LaneTransport } from './lane-transport.ts';

export interface StartLanesDeps {
  /** The primary data plane. It must use the same options and TAP queue steering as the lanes. */
  readonly primary: SleeveTransport;
  readonly steering: TapQueueSteering;
  readonly log: Logger;
  /**
   * Called when a lane fails to start or stops. `running` is the number of lanes that are still
   * running.
   */
  readonly onError: (running: number, reason: string) => void;
}

export interface Lanes {
  /** The lanes. If a lane fails to open, `open` removes it and all later lanes from this list. */
  readonly transports: readonly LaneTransport[];
  /** Opens as many lanes as possible. Call this after the primary data plane has been opened. */
  open(): Promise<void>;
}

/**
 * Starts `count` lanes, which load their code and then wait to be opened. Closing the primary data
 * plane closes them too.
 */
export function startLanes(
  count: number,
  options: DataPlaneThreadOptions,
  { primary, steering, log, onError }: StartLanesDeps,
): Lanes {
  const planes = Array.from({ length: count }, (_, index) => {
    const lane = index + 1;
    const udpPort = getLaneUdpPort(options.udpPort, lane);
    return new SleeveTransport({ ...options, lane, udpPort, offloadsTested: true }, log);
  });
  primary.lanes = planes;
  const lanes = planes.map((plane, index) => new LaneTransport(index + 1, plane, steering));
  for (const [index, plane] of planes.entries()) {
    plane.onMacObserved = (heard) => primary.learnMacFromLane(heard);
    plane.onAddressRefused = (peer, address) => primary.reportRefusedAddress(peer, address);
    plane.onWorkerRefused = (packet) => primary.onWorkerRefused(packet);
    plane.onDeviceEvent = (event) => {
      if (event.type === 'tap-opened') planes[index + 1]?.reopenTap();
      if (event.type !== 'loop-ended') return;
      for (const lane of lanes) lane.end(event.text);
      onError(0, `a lane has stopped: ${event.text}`);
    };
  }
  const open = async (): Promise<void> => {
    let running = 0;
    try {
      // Offloads are settings of the shared TAP device, so all threads must use the same offloads.
      const [failed] = primary.failedOffloads;
      if (failed !== undefined) {
        throw new Error(
          `the ${failed} offload failed its self-test; add it to --disable to use lanes`,
        );
      }
      for (const plane of planes) {
        await plane.open();
        running += 1;
      }
    } catch (error) {
      for (const lane of lanes.splice(running)) lane.end(errorText(error));
      onError(running, errorText(error));
    }
  };
  return { transports: lanes, open };
}
