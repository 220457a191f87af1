/**
 * Why the last router of this host ended, for `weave doctor`. The router itself knows best, whether
 * systemd, a container engine or a file keeps its log. The file always says what would be true if
 * its process ended now, so it also tells of one that was killed.
 */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';
import { type FaultRecord, StateFile } from '../../api/host-resources.js';

const KILLED = 'it was killed or crashed, or the host lost power';
/** Of the fields behind the name of a process. Source: proc_pid_stat(5). */
const START_TIME_FIELD = 19;

/** @returns a text that no other process has had since the last boot; null: it has ended. */
function identify(pid: number): string | null {
  try {
    const stat = readFileSync(`/proc/${pid}/stat`, 'utf8');
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    return fields[0] === 'Z' ? null : `${pid} ${fields[START_TIME_FIELD]}`;
  } catch {
    return null;
  }
}

export class LastFault {
  readonly #path: string;
  readonly #process = identify(process.pid) ?? '';

  /** @param dbPrefix `--db-prefix` */
  constructor(dbPrefix: string) {
    this.#path = `${dbPrefix}${StateFile.fault}`;
  }

  /** This process starts. Another one may still run, and refuse to go. */
  starting(): void {
    this.ended(KILLED);
  }

  /** This process is the router of this host now. */
  running(): void {
    this.#write(KILLED);
  }

  /** @param fault null: it was told to end. */
  ended(fault: string | null): void {
    if (this.#isOthers()) return;
    if (fault === null) this.#change(() => rmSync(this.#path, { force: true }));
    else this.#write(fault);
  }

  #isOthers(): boolean {
    try {
      const { process: other } = JSON.parse(readFileSync(this.#path, 'utf8')) as FaultRecord;
      return other !== this.#process && identify(Number.parseInt(other, 10)) === other;
    } catch {
      return false;
    }
  }

  #write(fault: string): void {
    const record: FaultRecord = { process: this.#process, fault };
    this.#change(() => {
      mkdirSync(dirname(this.#path), { recursive: true, mode: 0o700 });
      writeFileSync(this.#path, JSON.stringify(record), { mode: 0o600 });
    });
  }

  /** Without a writable disk, the log alone has it: no router fails for that. */
  #change(work: () => void): void {
    try {
      work();
    } catch {}
  }
}
