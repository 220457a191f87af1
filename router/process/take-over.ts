/**
 * `--take-over`: replaces a running router with as short a pause as possible. A wrong setting must
 * not cost a host its network. So the new router first starts where it disturbs nobody
 * (rehearsal.ts), and calls the routers with which the old one is connected. Only if both go well
 * does it ask the old one to hand over, which saves its state and stops; the state lock tells when
 * it has exited.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { httpTransport } from '../../api/io/http-transport.js';
import { RouterClient } from '../../api/router-client.js';
import { Unreachable } from '../../api/transport.js';
import type { Env } from '../../core/env.js';
import { errorText, WeaveError } from '../../core/errors.js';
import { formatEndpoint, parseEndpoint } from '../../core/ip.js';
import { parseTargetAddress } from '../../core/target-address.js';
import { StateLock } from '../../host/index.js';
import type { TrialAnswer } from '../../mesh/io/trial-call.js';

/** A router that is just shutting down may still hold the lock. */
const ORDINARY_WAIT_MS = 2_000;
/** Longer than the time limit of a shutdown. */
const TAKE_OVER_WAIT_MS = 15_000;
/** After a change of the password on all nodes of a cluster, their old routers go on for 20 s. */
const REFUSED_LIMIT_MS = 25_000;
/** The running router notices within 60 s that a neighbour has died, and then it has it no more. */
const SILENT_LIMIT_MS = 75_000;
const TRIAL_INTERVAL_MS = 2_000;
/** Neighbours that are called; more would tell nothing new. */
const MAX_CALLED = 16;

export interface TakeOverOptions {
  /** `--take-over` */
  readonly takeOver: boolean;
  /** Control socket of the running router; null: do not ask it. */
  readonly socketPath: string | null;
  readonly dbPrefix: string;
  /** On which routers listen. */
  readonly port: number;
}

/** @param given peers as users write them. @returns `ip:port` of those that are no names. */
const addressesOf = (given: readonly string[], ownPort: number): readonly Neighbour[] =>
  given.flatMap((text) => {
    const { ip, port } = parseTargetAddress(text);
    if (ip === null) return [];
    return [{ address: formatEndpoint({ ip, port: Number(port ?? ownPort) }), isCallable: true }];
  });

export interface TakeOverDeps {
  readonly env: Env;
  /** Starts this router where it disturbs nobody. @returns why that failed; null: it works. */
  readonly rehearse: () => Promise<string | null>;
  /** Whom it will call, unless the running one was given the same. */
  readonly newPeers: () => readonly string[];
  /** Whether a session with this router would begin. @param address `ip:port` */
  readonly call: (address: string) => Promise<TrialAnswer>;
}

interface Neighbour {
  /** `ip:port` where it listens, as far as we know. */
  readonly address: string;
  /** The running router has called it there, so it can be called. */
  readonly isCallable: boolean;
}

export class TakeOver {
  readonly #options: TakeOverOptions;
  readonly #deps: TakeOverDeps;
  readonly #lock: StateLock;
  /** The other router, if there is one; null: it can't be asked. */
  readonly #running: RouterClient | null;

  constructor(options: TakeOverOptions, deps: TakeOverDeps) {
    const { socketPath: path } = options;
    this.#running =
      path === null ? null : new RouterClient(httpTransport([{ kind: 'unix', path }]));
    this.#options = options;
    this.#deps = deps;
    this.#lock = new StateLock(options, deps.env);
  }

  /**
   * Called before any state is read. With `--take-over` the lock may still be held by the other
   * router.
   * @throws {WeaveError} `state-in-use`, `state-elsewhere`, `state-unwritable`
   */
  async begin(): Promise<void> {
    const isOurs = this.#lock.tryAcquire();
    // What is silent there may be another program.
    const other = isOurs ? await this.#running?.report().catch(() => null) : null;
    if (other?.Router !== undefined) {
      const text =
        'another router is running on this host, with other stored state: see --db-prefix';
      throw new WeaveError('state-elsewhere', text);
    }
    if (isOurs || this.#willAsk) return;
    await this.#lock.acquire(ORDINARY_WAIT_MS);
  }

  /** Another router serves the workloads until `finish`; else they are waiting for this one. */
  get isPending(): boolean {
    return !this.#lock.tryAcquire();
  }

  /**
   * Called when everything is loaded. Resolves when the state and the host's network are ours.
   * @throws {WeaveError} `state-in-use`, `state-unwritable`, `hand-over-refused`, `trial-failed`
   */
  async finish(): Promise<void> {
    const { log } = this.#deps.env;
    const running = this.#running;
    if (this.#lock.tryAcquire() || running === null) return;
    const fault = await this.#deps.rehearse();
    if (fault !== null) {
      throw new WeaveError('trial-failed', `the running router goes on: ${fault}`);
    }
    await this.#passTrial(running);
    if (this.#lock.tryAcquire()) return;
    log.info('taking over from the running router');
    if (!(await askHandOver(running)))
      log.warn('the running router cannot be reached; waiting for its exit');
    await this.#lock.acquire(TAKE_OVER_WAIT_MS);
  }

  release(): void {
    this.#lock.release();
  }

  get #willAsk(): boolean {
    return this.#options.takeOver && this.#options.socketPath !== null;
  }

  /**
   * Resolves when this router could replace the running one, or that one has ended.
   * @throws {WeaveError} `trial-failed`
   */
  async #passTrial(running: RouterClient): Promise<void> {
    const { newPeers, call } = this.#deps;
    const { clock, log } = this.#deps.env;
    const given = addressesOf(newPeers(), this.#options.port);
    const accepted = new Set<string>();
    let last: string | null = null;
    for (const startMs = clock.nowMs(); ; await sleep(TRIAL_INTERVAL_MS)) {
      const { neighbours, port } = await this.#peeringOf(running);
      const fault =
        neighbours.length > 0 && port !== this.#options.port
          ? { reason: `the other hosts call port ${port}`, limitMs: REFUSED_LIMIT_MS }
          : ((await findFault(neighbours, accepted, call)) ??
            (neighbours.length > 0 ? await findFault(given, accepted, call) : null));
      if (fault === null || this.#lock.tryAcquire()) return;
      const { reason, limitMs } = fault;
      if (clock.nowMs() - startMs >= limitMs) {
        const remedy = 'if all hosts change at once, stop it first';
        throw new WeaveError('trial-failed', `the running router goes on: ${reason}; ${remedy}`);
      }
      if (reason !== last) log.warn('not taking over yet', { reason });
      last = reason;
    }
  }

  /** No neighbours if the running router has none, or can't tell. */
  async #peeringOf(running: RouterClient): Promise<{
    readonly neighbours: readonly Neighbour[];
    readonly port: number;
  }> {
    const report = await running.report().catch(() => null);
    const { port: ownPort } = this.#options;
    const established = (report?.Router?.Connections ?? []).filter(
      ({ State }) => State === 'established',
    );
    const neighbours = established.slice(0, MAX_CALLED).flatMap(({ Address, Outbound }) => {
      const remote = parseEndpoint(Address);
      if (remote === null) return [];
      // The source port of an inbound connection is ephemeral.
      const port = Outbound ? remote.port : ownPort;
      return [{ address: formatEndpoint({ ip: remote.ip, port }), isCallable: Outbound }];
    });
    return { neighbours, port: report?.Router?.Port ?? ownPort };
  }
}

interface Fault {
  /** What this router can't do and the running one can, as a sentence. */
  readonly reason: string;
  /** How long to try again. */
  readonly limitMs: number;
}

/** @param accepted addresses that have accepted us; further ones are added. */
async function findFault(
  neighbours: readonly Neighbour[],
  accepted: Set<string>,
  call: TakeOverDeps['call'],
): Promise<Fault | null> {
  const open = neighbours.filter(({ address }) => !accepted.has(address));
  let refusal: Fault | null = null;
  let silence: Fault | null = null;
  const ask = async ({ address, isCallable }: Neighbour): Promise<void> => {
    const answer = await call(address);
    const faultOf = (why: string, limitMs: number): Fault => ({
      reason: `no connection with ${address}: ${why}`,
      limitMs,
    });
    if (answer.type === 'accepted') accepted.add(address);
    else if (answer.type === 'refused') refusal = faultOf(answer.reason, REFUSED_LIMIT_MS);
    else if (isCallable) silence = faultOf('it does not answer', SILENT_LIMIT_MS);
  };
  await Promise.all(open.map(ask));
  // One that does not answer may just have failed; all of them have not.
  const isCutOff = !neighbours.some(({ address }) => accepted.has(address));
  return refusal ?? (isCutOff ? silence : null);
}

/** @returns false if nothing listens, e.g. because the other router is already stopping. */
async function askHandOver(running: RouterClient): Promise<boolean> {
  try {
    await running.handOver();
    return true;
  } catch (error) {
    if (error instanceof Unreachable && error.reason === 'refused') return false;
    const text = `the running router did not hand over: ${errorText(error)}; stop it first`;
    throw new WeaveError('hand-over-refused', text);
  }
}
