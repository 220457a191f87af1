/**
 * Holds what the tables need from the kernel while there is a rule: br_netfilter, conntrack, and
 * the log of dropped packets.
 */

import { BridgeNetfilter } from '../../../host/bridge/bridge-netfilter.ts';
import { ConntrackFlusher } from '../../../host/filter/conntrack-flusher.ts';
import {
  DroppedPacketReader,
  type DroppedPacketReaderDeps,
} from '../../../host/filter/dropped-packet-reader.ts';
import { DROP_NFLOG_GROUP } from '../../../host/filter/filter-rule.ts';
import { NFLOG_CAPTURE_BYTES } from '../../../host/filter/parse-flow.ts';
import type { EnforcementContext } from '../context.ts';
import type { BridgePort } from './compile-nft-tables.ts';

/** Nothing announces that br_netfilter is unloaded, and a flood must not wake the router. */
const POLL_INTERVAL_MS = 1000;

export class TableSupport {
  readonly netfilter: BridgeNetfilter;
  readonly #dropReader: DroppedPacketReader;
  readonly #conntrack: ConntrackFlusher;
  readonly #stopPolling: () => void;
  #ports: readonly BridgePort[] = [];

  constructor(
    { config, hostDeps, env }: EnforcementContext,
    onPacket: DroppedPacketReaderDeps['onPacket'],
  ) {
    this.netfilter = new BridgeNetfilter(config.bridge, hostDeps);
    this.#conntrack = new ConntrackFlusher(env);
    const deps = { env, onPacket, onLost: () => {} };
    this.#dropReader = new DroppedPacketReader(DROP_NFLOG_GROUP, NFLOG_CAPTURE_BYTES, deps);
    const poll = (): void => {
      this.netfilter.check();
      this.#dropReader.poll();
    };
    this.#stopPolling = env.scheduler.every(POLL_INTERVAL_MS, 'rules', poll, true);
  }

  /** Prepares the kernel for tables that have these ports. */
  prepare(ports: readonly BridgePort[]): void {
    // The next workload with the address of a removed port must not inherit its connections.
    const present = new Set(ports.map(({ index }) => index));
    const freed = this.#ports.flatMap(({ index, addresses }) =>
      present.has(index) ? [] : addresses,
    );
    if (freed.length > 0) this.#conntrack.flush(new Set(freed));
    this.#ports = ports;
  }

  /** Leaves the bridge's option as it is. */
  close(): void {
    this.#stopPolling();
    this.#dropReader.close();
    this.#conntrack.close();
  }
}
