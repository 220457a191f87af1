/**
 * Tells the kubelet whether this pod is ready, by a file that only its containers have. During an
 * update two pods share the host's network: a probe that asked an address would learn about either
 * of them, and a wrong new pod would make the old one look broken, which the controller deletes.
 *
 * The file has three lines: until when it is true, as the uptime of the host in seconds, so that a
 * router that hangs isn't ready; `ok`, or what is missing; `standby` once another router has taken
 * over. The pod's next process reads it: the volume outlives the container.
 */
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname } from 'node:path';

/** Mounted by the manifests, whose probe reads the file. */
const PATH = '/run/ready/weave';
const READY = 'ok';
const STANDBY = 'standby';
/** Several times as long as the interval at which it is written. */
const VALID_S = 20;

export const READY_INTERVAL_MS = 5_000;

export class ReadyFile {
  readonly #path: string;
  #state: string;
  #isStandby: boolean;

  constructor(path = PATH) {
    this.#path = path;
    const [, state = '', standby] = textOf(path).split('\n');
    this.#state = state;
    this.#isStandby = standby === STANDBY;
  }

  /** What this process has written, or at first the one before it. */
  get isReady(): boolean {
    return this.#state === READY;
  }

  /** A router of another pod has taken over from this one. */
  get isStandby(): boolean {
    return this.#isStandby;
  }

  /** @param fault in a sentence, which `kubectl describe pod` shows; null: ready. */
  write(fault: string | null): void {
    this.#state = fault ?? READY;
    this.#isStandby = false;
    this.refresh();
  }

  /**
   * The pod stays as ready as it is: the controller would delete it, and a new one that fails had
   * nobody to fall back to.
   */
  standBy(): void {
    this.#isStandby = true;
    this.refresh();
  }

  /** Never throws: what can't be written now is written the next time. */
  refresh(): void {
    const validUntil = Math.floor(uptimeSeconds()) + VALID_S;
    const lines = [validUntil, this.#state.replaceAll('\n', ' '), this.#isStandby ? STANDBY : ''];
    try {
      mkdirSync(dirname(this.#path), { recursive: true });
      writeFileSync(this.#path, `${lines.join('\n')}\n`);
    } catch {
      // An empty file means "not ready", too.
    }
  }
}

function textOf(path: string): string {
  try {
    return readFileSync(path, 'utf8');
  } catch {
    return '';
  }
}

const uptimeSeconds = (): number => Number.parseFloat(readFileSync('/proc/uptime', 'latin1'));
