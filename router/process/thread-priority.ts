/**
 * Raises the priority of the control thread, and of the router against other programs. The thread
 * has little to do, but heartbeats and API calls wait for it, and a data plane under load would
 * otherwise keep it from running. On a busy host a start takes a quarter of the time.
 */
import type { Logger } from '../../core/log.js';
import { preferThisSession, preferThisThread } from '../../sys/scheduling.js';

/** Gives it three times the scheduler weight of the data plane's thread. */
const CONTROL_NICE = -15;
const SESSION_NICE = -10;

/** Without the necessary capability the priority stays as it is. */
export function preferControlThread(log: Logger): void {
  for (const code of [preferThisThread(CONTROL_NICE), preferThisSession(SESSION_NICE)]) {
    if (code !== null) log.debug('priority of the control thread could not be raised', { code });
  }
}
