/**
 * Asks the router in front of this host to lead the ports of the mesh here, where it translates
 * addresses: others then connect as with a public host. Source: RFC 6886 (NAT-PMP).
 *
 *   request    0 ‖ 1 UDP, 2 TCP ‖ 0 u16 ‖ our port u16 ‖ wanted port u16 ‖ seconds u32
 *   answer     0 ‖ 128 + that ‖ result u16 ‖ clock u32 ‖ our port u16 ‖ its port u16 ‖ seconds u32
 */
import { setTimeout as delay } from 'node:timers/promises';
import { DgramAsPromised } from 'dgram-as-promised';
import { ByteReader, ByteWriter } from '../../core/bytes.js';
import type { Env } from '../../core/env.js';
import type { Ip } from '../../core/ip.js';
import { RouteNetlink } from '../../sys/netlink/rtnetlink.js';

const PORT = 5351;
const PROTOCOLS = { udp: 1, tcp: 2 } as const;
type Protocol = keyof typeof PROTOCOLS;
const ANSWER = 128;
const ANSWER_BYTES = 16;
/** The answer may get lost, twice. */
const WAITS_MS = [250, 500, 1_000];
/** It stays when the router stops, which is mostly a restart. */
const LIFETIME_SECONDS = 3600;
/** A router that has restarted has forgotten everything, and is asked again this soon. */
const RENEW_MS = 5 * 60_000;

export interface PortMappingDeps {
  readonly env: Env;
  /** Neighbours see another address than the host has. */
  readonly isTranslated: () => boolean;
  /** For tests. */
  readonly gateway?: () => Ip | null;
}

export class PortMapping {
  readonly #port: number;
  readonly #deps: PortMappingDeps;
  #isMapped = false;
  #dueAtMs = 0;

  constructor(port: number, deps: PortMappingDeps) {
    this.#port = port;
    this.#deps = deps;
  }

  /** To be called every few seconds. Most routers don't answer, which is no fault. */
  async look(): Promise<void> {
    const { isTranslated, gateway = defaultGateway } = this.#deps;
    const { clock, log } = this.#deps.env;
    const router = clock.nowMs() >= this.#dueAtMs && isTranslated() ? gateway() : null;
    if (router === null) return;
    this.#dueAtMs = clock.nowMs() + RENEW_MS;
    const ports = await Promise.all([this.#map(router, 'tcp'), this.#map(router, 'udp')]);
    const isMapped = ports.every((port) => port === this.#port);
    // Others know no other port than ours.
    if (!isMapped) await this.#unmap(router, ports);
    if (isMapped && !this.#isMapped) {
      const text = 'the router in front of this host leads the ports of the mesh here';
      log.info(text, { router, port: this.#port });
    }
    this.#isMapped = isMapped;
  }

  async #unmap(router: Ip, [tcp, udp]: readonly (number | null)[]): Promise<void> {
    await Promise.all([
      tcp === null ? null : this.#map(router, 'tcp', 0),
      udp === null ? null : this.#map(router, 'udp', 0),
    ]);
  }

  /** @returns the port that the router has given us; null: none */
  async #map(router: Ip, protocol: Protocol, seconds = LIFETIME_SECONDS): Promise<number | null> {
    const operation = PROTOCOLS[protocol];
    const wanted = seconds === 0 ? 0 : this.#port;
    const request = new ByteWriter(12).u8(0).u8(operation).u16be(0).u16be(this.#port);
    const bytes = request.u16be(wanted).u32be(seconds).finish();
    const promised = DgramAsPromised.createSocket('udp4');
    const { socket } = promised;
    let port: number | null | undefined;
    socket.on('error', () => {
      port = null;
    });
    socket.on('message', (answer, { address }) => {
      if (address === router) port ??= portIn(answer, operation);
    });
    for (const waitMs of WAITS_MS) {
      if (port !== undefined) break;
      // Without a route to it, as without an answer.
      socket.send(bytes, PORT, router, () => {});
      await delay(waitMs, undefined, { ref: false });
    }
    await promised.close().catch(() => {});
    return port ?? null;
  }
}

/** @returns undefined: this is no answer to the request; null: the router refuses */
function portIn(answer: Uint8Array, operation: number): number | null | undefined {
  if (answer.length < ANSWER_BYTES || answer[0] !== 0 || answer[1] !== ANSWER + operation) {
    return undefined;
  }
  const reader = new ByteReader(answer, 2);
  const result = reader.u16be();
  reader.u32be();
  reader.u16be();
  return result === 0 ? reader.u16be() : null;
}

function defaultGateway(): Ip | null {
  const netlink = new RouteNetlink();
  try {
    const routes = netlink.routes(4).filter(({ destination }) => destination.prefixLength === 0);
    return routes.find(({ gateway }) => gateway !== null)?.gateway ?? null;
  } finally {
    netlink.close();
  }
}
