/** A host that receives records through a real record store, in whichever order a test chooses. */
import type { Arbitrary } from 'fast-check';
import type { Env } from '../../../../lib/core/env.ts';
import type { PeerName } from '../../../../lib/core/peer-name.ts';
import { RecordStore } from '../../../../mesh/records/record-store.ts';
import { encodeSignedRecords, type SignedRecord } from '../../../../mesh/records/signed-record.ts';
import { testEnv } from '../../../support/env.ts';

export const SELF = 1 as PeerName;
export const PUBLISHERS = [2, 3, 4] as PeerName[];
/** The time between two events. It exceeds every grace period for an absent host. */
const STEP_MS = 40_000;

export interface Published {
  readonly origin: PeerName;
  readonly recordType: number;
  readonly number: number;
  readonly content: Uint8Array;
}

export interface RunningConsumer {
  /** Does the consumer's periodic work. */
  readonly check?: () => void;
  /** Returns everything that the consumer computes from the records. */
  readonly observe: () => unknown;
  /** Returns the results that must stay as they are when publishers go offline. */
  readonly observeLasting?: () => unknown;
}

/** Product code that computes something from host records. */
export interface Consumer {
  readonly name: string;
  /** Records in the order of publication. A later one replaces an earlier one with its number. */
  readonly records: Arbitrary<readonly Published[]>;
  /** @param disk Holds what the consumer saves. A restarted consumer gets the same object. */
  readonly start: (replica: Replica, disk: object) => RunningConsumer;
}

export class Replica {
  readonly offline = new Set<PeerName>();
  readonly env: Env;
  readonly #consumer: Consumer;
  readonly #disk = {};
  #nowMs = 0;
  records!: RecordStore;
  #running!: RunningConsumer;

  constructor(consumer: Consumer) {
    this.#consumer = consumer;
    this.env = testEnv({ clock: { nowMs: () => this.#nowMs, wallMs: () => 1e6 } });
    this.restart();
  }

  readonly isPresent = (host: PeerName): boolean => !this.offline.has(host);
  /** Host N has the UID N. */
  readonly uidOf = (host: PeerName): bigint => (this.isPresent(host) ? BigInt(host) : 0n);

  /** The parts of `Mesh` that consumers use. */
  get mesh() {
    const listPresent = () => [SELF, ...PUBLISHERS].filter(this.isPresent);
    const unicast = () => new Map(listPresent().map((host) => [host, host]));
    const peers = () => new Map(listPresent().map((host) => [host, { nickname: `host${host}` }]));
    return {
      records: this.records,
      topology: {
        self: { name: SELF, nickname: 'host1' },
        get peers() {
          return peers();
        },
      },
      get nextHops() {
        return unicast();
      },
      listPeers: () => [...peers()].map(([name, entry]) => ({ name, ...entry })),
      canReach: this.isPresent,
      peerState: (host: PeerName) => (this.isPresent(host) ? 'here' : 'missing'),
      msSinceStateChange: () => STEP_MS,
      hasLeftPermanently: () => false,
      isRemoved: () => false,
    } as const;
  }

  restart(): void {
    this.records = new RecordStore({
      localPeer: SELF,
      keys: null,
      isPresent: this.isPresent,
      ...this.env.clock,
      countEvent: (event) => {
        throw new Error(`the test generated a bad record: ${event}`);
      },
    });
    this.#running = this.#consumer.start(this, this.#disk);
    this.env.scheduler.stop();
  }

  receive(record: SignedRecord): void {
    for (const payload of encodeSignedRecords([record]))
      this.records.onGossip(payload, record.origin, this.#nowMs);
    this.#running.check?.();
  }

  /** Lets time pass, until the store has expired or accepted the records of the changed hosts. */
  settle(): void {
    this.records.scheduleRecheck();
    const endMs = this.#nowMs + STEP_MS;
    while (this.#nowMs < endMs) {
      this.#nowMs += STEP_MS / 5;
      this.records.handleTimeout(this.#nowMs);
      this.#running.check?.();
    }
  }

  async observe() {
    this.settle();
    return structuredClone({
      current: await this.#running.observe(),
      lasting: await this.#running.observeLasting?.(),
    });
  }
}
