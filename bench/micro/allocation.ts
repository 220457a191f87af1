#!/usr/bin/env node
/**
 * Measures the data plane's steady-state heap allocation for each cipher. Two data planes are
 * connected in memory and forward frames while heartbeats and timers run. V8's young generation is
 * made large enough to avoid garbage collection, so heap growth equals the total allocated.
 *
 *   node --expose-gc --min-semi-space-size=... allocation.ts
 */
import { spawnSync } from 'node:child_process';
import { PerformanceObserver } from 'node:perf_hooks';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { DataPlane } from '../../fastdp/data-plane.ts';
import { parseIp } from '../../lib/core/ip.ts';
import { SocketAddress } from '../../lib/core/socket-address.ts';
import type { DataCipher } from '../../mesh/transport/overlay-transport.ts';
import { DiscardingTapPort, InMemoryDatagramPort } from './ports.ts';
import {
  aead,
  BENCH_CIPHERS,
  BENCH_LOCAL_PEER,
  BENCH_REMOTE_PEER,
  FRAME_BYTES,
  GUARD_TABLE,
  LOCAL_MAC,
  makeBenchConnectionParams,
  makeFrame,
  secretbox,
} from './rig.ts';

const FRAMES = 1_000_000;
const BATCH = 64;
const WARM_UP_BATCHES = 3000;
/**
 * How far the simulated clock advances per batch of frames, in milliseconds. The value is an
 * integer to match the real I/O loop. Fractional timestamps could cause heap allocations that do
 * not occur in production.
 */
const BATCH_MS = 1;
const SEMI_SPACE_FLAGS = ['--expose-gc', '--min-semi-space-size=256', '--max-semi-space-size=256'];
const MEGABYTE = 1024 * 1024;

const [LOCAL_ADDRESS, REMOTE_ADDRESS] = ['192.0.2.1', '192.0.2.2'].map((ip) =>
  SocketAddress.of({ ip: parseIp(ip), port: 6783 }),
) as [SocketAddress, SocketAddress];

type Handler = (buffer: Uint8Array, offset: number, bytes: number) => void;

class Pair {
  readonly #ports = InMemoryDatagramPort.pair();
  readonly #taps = [new DiscardingTapPort(), new DiscardingTapPort()] as const;
  readonly #planes: readonly [DataPlane, DataPlane];
  readonly #handlers: readonly Handler[];
  readonly #frame = this.#ports[0].capture;
  #nowMs = 1000;

  constructor(cipher: DataCipher) {
    this.#frame.set(makeFrame());
    const make = (index: 0 | 1): DataPlane => {
      const datagramPort = this.#ports[index];
      const tap = this.#taps[index];
      const localPeer = index === 0 ? BENCH_LOCAL_PEER : BENCH_REMOTE_PEER;
      const plane = new DataPlane({ localPeer }, { datagramPort, tap, secretbox, aesGcm: aead });
      plane.setForwarding({
        peers: new Set([BENCH_LOCAL_PEER, BENCH_REMOTE_PEER]),
        unicast: new Map([
          index === 0
            ? [BENCH_REMOTE_PEER, BENCH_REMOTE_PEER]
            : [BENCH_LOCAL_PEER, BENCH_LOCAL_PEER],
        ]),
        broadcast: new Map([[localPeer, [index === 0 ? BENCH_REMOTE_PEER : BENCH_LOCAL_PEER]]]),
      });
      plane.setAddressGuard(GUARD_TABLE);
      plane.prepare(makeBenchConnectionParams(cipher, index === 0));
      return plane;
    };
    this.#planes = [make(0), make(1)];
    const [a, b] = this.#planes;
    this.#handlers = [
      (buffer, offset, bytes) =>
        a.handleDatagram(buffer, offset, bytes, REMOTE_ADDRESS, this.#nowMs),
      (buffer, offset, bytes) =>
        b.handleDatagram(buffer, offset, bytes, LOCAL_ADDRESS, this.#nowMs),
    ];
    b.confirm(1, this.#nowMs);
    a.confirm(1, this.#nowMs);
    for (let i = 0; i < 4000; i++) this.step();
    // Send a reply so that the destination MAC is learned and later frames are not flooded.
    const reply = makeFrame(64);
    reply.set(this.#frame.subarray(6, 12), 0);
    reply.set(this.#frame.subarray(0, 6), 6);
    b.handleFrame(reply, 0, reply.length, this.#nowMs);
    b.flush(this.#nowMs);
    this.step();
    if (this.#taps[0].frames !== 1)
      throw new Error(`the reply frame was not delivered to MAC address ${LOCAL_MAC}`);
  }

  get delivered(): number {
    return this.#taps[1].frames;
  }

  /** Sends a batch of frames from the first data plane to the second. */
  carry(frames: number): void {
    const plane = this.#planes[0];
    for (let i = 0; i < frames; i++) {
      plane.handleFrame(this.#frame, 0, FRAME_BYTES, this.#nowMs);
    }
    plane.flush(this.#nowMs);
    this.step();
  }

  /**
   * Simulates one iteration of the I/O loop: receives datagrams, runs timers and handles events.
   */
  step(): void {
    this.#nowMs += BATCH_MS;
    for (let index = 0; index < 2; index++) {
      const plane = this.#planes[index] as DataPlane;
      const handler = this.#handlers[index] as Handler;
      (this.#ports[index] as InMemoryDatagramPort).deliver(handler);
      plane.flush(this.#nowMs);
      if (plane.nextTimeoutMs() <= this.#nowMs) plane.handleTimeout(this.#nowMs);
      const other = this.#planes[1 - index] as DataPlane;
      for (let event = plane.pollEvent(); event !== null; event = plane.pollEvent()) {
        if (event.type === 'control') other.handleControl(1, event.subTag, event.data, this.#nowMs);
        if (event.type === 'failed') throw new Error(event.reason);
      }
    }
  }
}

async function measure(cipher: DataCipher): Promise<number> {
  let collections = 0;
  const observer = new PerformanceObserver((list) => {
    collections += list.getEntries().length;
  });
  const pair = new Pair(cipher);
  for (let i = 0; i < WARM_UP_BATCHES; i++) pair.carry(BATCH);
  const before = pair.delivered;
  globalThis.gc?.();
  await nextTurn();
  observer.observe({ entryTypes: ['gc'] });
  const heapBefore = process.memoryUsage().heapUsed;
  for (let sent = 0; sent < FRAMES; sent += BATCH) pair.carry(BATCH);
  const grown = process.memoryUsage().heapUsed - heapBefore;
  await nextTurn();
  observer.disconnect();
  if (pair.delivered - before < FRAMES) throw new Error(`frames were lost with cipher ${cipher}`);
  if (collections > 0)
    throw new Error(`garbage collection ran while measuring ${cipher}, so the result is invalid`);
  return grown / MEGABYTE;
}

if (globalThis.gc === undefined || !process.execArgv.includes(SEMI_SPACE_FLAGS[1] as string)) {
  // These V8 flags only take effect at startup, so run the script again with them.
  const argv = [...SEMI_SPACE_FLAGS, fileURLToPath(import.meta.url)];
  process.exitCode = spawnSync(process.execPath, argv, { stdio: 'inherit' }).status ?? 1;
} else {
  const perCipher: Record<string, number> = {};
  for (const cipher of BENCH_CIPHERS) perCipher[cipher] = await measure(cipher);
  const { nacl, ...others } = perCipher;
  console.log(JSON.stringify({ nacl, others: Math.max(...Object.values(others)) }));
}
