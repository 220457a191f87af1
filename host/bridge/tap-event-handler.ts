/** Handles events from the TAP device and the data plane that reads it. */

import type { DataPlaneDeviceEvent } from '../../fastdp/io/thread-messages.js';
import { errorCode, errorText } from '../../lib/core/errors.js';
import type { Logger } from '../../lib/core/log.js';

export interface TapEventDeps {
  /** Attaches a newly created TAP device to the bridge. */
  readonly attachTap: () => Promise<void>;
  /** Stops the router after the data plane has failed. */
  readonly onEnd: (fault: string) => void;
  readonly log: Logger;
}

export function handleDeviceEvent(event: DataPlaneDeviceEvent, deps: TapEventDeps): void {
  const { attachTap, onEnd, log } = deps;
  switch (event.type) {
    case 'tap-opened':
      attachTap().catch((error: unknown) => {
        const fields = { code: errorCode(error), error: errorText(error) };
        log.error('failed to attach the new TAP device to the bridge', fields);
      });
      return;
    case 'loop-ended':
      onEnd(`the data plane has stopped: ${event.text}`);
      return;
    case 'tap-lost':
      log.warn('TAP device has disappeared; recreating it', { code: event.code });
      return;
    case 'tap-down':
      log.warn('TAP device is down: no traffic passes between workloads and the overlay');
      return;
    case 'tap-up':
      log.info('TAP device is up again');
  }
}
