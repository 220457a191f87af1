/**
 * Raises two scheduling priorities: that of the router's main (control) thread, and that of the
 * whole router process relative to other processes. The main thread does little work, but it
 * handles heartbeats and API calls, so busy forwarding threads must not starve it. On a loaded
 * host, the higher priority also makes startup four times faster.
 */
import type { Logger } from '../../lib/core/log.ts';
import { setAutogroupNice, setThreadNice } from '../../lib/sys/cpu-scheduling.ts';

/**
 * The nice value of the control thread. It gives that thread three times the scheduler weight of a
 * data plane thread.
 */
const CONTROL_NICE = -15;
const SESSION_NICE = -10;

/**
 * Raises the scheduling priority of the control thread and of the router process. This has no
 * effect without CAP_SYS_NICE.
 */
export function raiseControlThreadPriority(log: Logger): void {
  for (const code of [setThreadNice(CONTROL_NICE), setAutogroupNice(SESSION_NICE)]) {
    if (code !== null) log.debug('failed to raise the priority of the control thread', { code });
  }
}
