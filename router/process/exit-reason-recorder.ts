/**
 * Writes the reason for the router's last exit to a file, so that `weave doctor` does not have to
 * find and parse the log. At startup, the router writes "killed or crashed" as the reason, because
 * it would have no chance to write a reason during a crash. A controlled exit replaces this with
 * the real reason.
 */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { type RouterExitRecord, StateFileName } from '../../lib/api/host-resource-names.ts';
import type { Clock } from '../../lib/core/clock.ts';
import { readTextOrNull } from '../../lib/core/io/tolerant-read.ts';
import type { Problem } from '../../lib/core/problem.ts';
import { OPERATION_FAILED } from '../../lib/core/problems.ts';

/** How long a router reports that its predecessor has crashed. */
const CRASH_WARNING_MS = 3600_000;
const KILLED = 'the process was killed or crashed, or the host lost power';
/**
 * The zero-based index of `starttime` in /proc/PID/stat, counting from the first field after the
 * process name. Source: proc_pid_stat(5).
 */
const START_TIME_FIELD = 19;

/**
 * Returns an ID for a process that is unique since boot (PID and start time), or null if the
 * process has exited.
 */
function identify(pid: number): string | null {
  const stat = readTextOrNull(`/proc/${pid}/stat`);
  if (stat === null) return null;
  const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
  return fields[0] === 'Z' ? null : `${pid} ${fields[START_TIME_FIELD]}`;
}

export const CRASH_ADVICE =
  "report this with the file from 'weave bugreport'; if it recurs after an upgrade, go back";

/** Returns a health check that reports a crash that has just happened. */
export function watchCrash(reason: string, clock: Pick<Clock, 'nowMs'>): () => Problem | null {
  const endMs = clock.nowMs() + CRASH_WARNING_MS;
  const text = `the previous router crashed: ${reason}`;
  const problem = OPERATION_FAILED.create('router/crash', text, CRASH_ADVICE);
  return () => (clock.nowMs() < endMs ? problem : null);
}

export class ExitReasonRecorder {
  readonly #path: string;
  readonly #processIdentity = identify(process.pid) ?? '';
  #isCrash = false;

  constructor(dbPrefix: string) {
    this.#path = `${dbPrefix}${StateFileName.exitReason}`;
  }

  /**
   * Returns a health check that reports the previous router's crash. A supervisor restarts the
   * router within seconds, so it would otherwise look healthy. Call this before `recordStarting`.
   */
  watchLastCrash(clock: Pick<Clock, 'nowMs'>): () => Problem | null {
    const last = this.#read();
    return last?.isCrash === true ? watchCrash(last.reason, clock) : () => null;
  }

  /** Marks the exit that follows as a crash. */
  handleCrash(): void {
    this.#isCrash = true;
  }

  /**
   * Writes "killed or crashed" as a provisional exit reason when this process starts. The file is
   * left unchanged if another router process wrote it and is still running.
   */
  recordStarting(): void {
    this.recordExit(KILLED);
  }

  /**
   * Writes "killed or crashed" as a provisional exit reason, even if another process wrote the file
   * before. Call this once this process has become the host's active router.
   */
  recordRunning(): void {
    this.#write(KILLED);
  }

  /**
   * Saves the error that is causing the router to exit. Pass null for a stop that the user
   * requested, in which case the file is deleted.
   */
  recordExit(reason: string | null): void {
    if (this.#isOwnedByOtherProcess()) return;
    if (reason === null) this.#ignoreFileErrors(() => rmSync(this.#path, { force: true }));
    else this.#write(reason);
  }

  #isOwnedByOtherProcess(): boolean {
    const other = this.#read()?.process;
    if (other === undefined || other === this.#processIdentity) return false;
    return identify(Number.parseInt(other, 10)) === other;
  }

  #read(): RouterExitRecord | null {
    try {
      return JSON.parse(readFileSync(this.#path, 'utf8')) as RouterExitRecord | null;
    } catch {
      return null;
    }
  }

  #write(reason: string): void {
    const record: RouterExitRecord = {
      process: this.#processIdentity,
      reason,
      isCrash: this.#isCrash,
    };
    this.#ignoreFileErrors(() => {
      mkdirSync(dirname(this.#path), { recursive: true, mode: 0o700 });
      // Never follow a symlink, because the directory may belong to an unprivileged relay.
      rmSync(this.#path, { force: true });
      writeFileSync(this.#path, JSON.stringify(record), { mode: 0o600, flag: 'wx' });
    });
  }

  /**
   * Runs a file operation and ignores errors, because a read-only disk must not stop the router.
   */
  #ignoreFileErrors(work: () => void): void {
    try {
      work();
    } catch {}
  }
}
