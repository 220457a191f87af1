/**
 * Records why the last router on this host exited, so that `weave doctor` doesn't have to find and
 * parse its log. At startup the file is written with the reason "killed or crashed". An orderly
 * exit overwrites it with the real reason.
 */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { type RouterExitRecord, StateFileName } from '../../api/host-resources.js';

const KILLED = 'it was killed or crashed, or the host lost power';
/** The index of `starttime` among the fields after the process name. Source: proc_pid_stat(5). */
const START_TIME_FIELD = 19;

/**
 * Returns an ID for a process that is unique since boot (PID and start time), or null if the
 * process has exited.
 */
function identify(pid: number): string | null {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return fields[0] === 'Z' ? null : `${pid} ${fields[START_TIME_FIELD]}`;
  } catch {
    return null;
  }
}

export class ExitReasonRecorder {
  readonly #path: string;
  readonly #process = identify(process.pid) ?? '';

  constructor(dbPrefix: string) {
    this.#path = `${dbPrefix}${StateFileName.fault}`;
  }

  /**
   * Records that this process is starting. The exit reason file is left unchanged if it belongs to
   * another running router.
   */
  starting(): void {
    this.ended(KILLED);
  }

  /**
   * Takes ownership of the exit reason file. Call this once this process has become the host's
   * router.
   */
  running(): void {
    this.#write(KILLED);
  }

  /**
   * Records the reason for the exit. If the reason is null, the stop was requested and the file is
   * deleted instead.
   */
  ended(fault: string | null): void {
    if (this.#isOwnedByOtherProcess()) return;
    if (fault === null) this.#change(() => rmSync(this.#path, { force: true }));
    else this.#write(fault);
  }

  #isOwnedByOtherProcess(): boolean {
    try {
      const { process: other } = JSON.parse(readFileSync(this.#path, 'utf8')) as RouterExitRecord;
      return other !== this.#process && identify(Number.parseInt(other, 10)) === other;
    } catch {
      return false;
    }
  }

  #write(fault: string): void {
    const record: RouterExitRecord = { process: this.#process, fault };
    this.#change(() => {
      mkdirSync(dirname(this.#path), { recursive: true, mode: 0o700 });
      writeFileSync(this.#path, JSON.stringify(record), { mode: 0o600 });
    });
  }

  /**
   * Runs a file operation and ignores errors, because a read-only disk must not stop the router.
   */
  #change(work: () => void): void {
    try {
      work();
    } catch {}
  }
}
