/**
 * Shows the watchdog in deploy/kubernetes/home/start-node.sh that this process is alive. The
 * watchdog creates an empty file every five seconds, and this process deletes it. If the volume is
 * unwritable, the file never exists, so a healthy router is not killed.
 */
import { rmSync } from 'node:fs';
import { PeriodicTask } from '../../../lib/core/io/periodic-task.js';

const PATH = '/run/ready/watchdog';
const INTERVAL_MS = 2_000;

export class WatchdogResponder {
  /** Reports whether the other threads are alive. It must not depend on any other process. */
  isAlive = (): boolean => true;

  /** Responds for the rest of the process's life, including startup waits and standby. */
  constructor(path = PATH) {
    new PeriodicTask(INTERVAL_MS, () => {
      if (this.isAlive()) rmSync(path, { force: true });
    });
  }
}
