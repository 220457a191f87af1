/**
 * Asks the NAT gateway to forward the router's TCP and UDP port to this host, so that peers can
 * connect directly. The protocol is NAT-PMP (RFC 6886). Its messages have the following fields, in
 * order. Sizes are in bytes, and integers are big-endian.
 *
 *   request   version = 0 (1), opcode (1), reserved (2), internal port (2), external port (2),
 *             lifetime in seconds (4)
 *   response  version = 0 (1), 128 + opcode (1), result code (2), gateway uptime in seconds (4),
 *             internal port (2), external port (2), lifetime in seconds (4)
 *
 * The opcode is 1 for UDP and 2 for TCP.
 */
import { setTimeout as delay } from 'node:timers/promises';
import { DgramAsPromised } from 'dgram-as-promised';
import type { BaseContext } from '../../lib/api/router-context.ts';
import { ByteReader, ByteWriter } from '../../lib/core/bytes.ts';
import type { Ip } from '../../lib/core/ip.ts';
import { withRouteNetlink } from '../../lib/sys/netlink/rtnetlink.ts';
import type { Mesh } from '../../mesh/mesh.ts';

const PORT = 5351;
const PROTOCOLS = { udp: 1, tcp: 2 } as const;
type Protocol = keyof typeof PROTOCOLS;
const RESPONSE = 128;
const RESPONSE_BYTES = 16;
/**
 * How long to wait for a response to a NAT-PMP request. The request is sent up to three times, with
 * one timeout for each attempt.
 */
const WAITS_MS = [250, 500, 1_000];
/**
 * The requested lifetime of a NAT-PMP mapping. The mapping is left in place on shutdown, because
 * the router usually restarts soon afterwards.
 */
const LIFETIME_SECONDS = 3600;
/**
 * The longest interval between renewals. It is much shorter than the requested lifetime, because a
 * NAT gateway loses its mappings when it restarts.
 */
const RENEW_MS = 5 * 60_000;

const POLL_INTERVAL_MS = 5_000;

/**
 * Requests and renews the port mapping while this host is behind NAT. Most gateways don't support
 * NAT-PMP, so a missing response is not an error.
 */
export function startPortMapping({ config: { port }, env }: BaseContext, mesh: Mesh): void {
  const { clock, log, scheduler } = env;
  let wasMapped = false;
  let renewAtMs = 0;
  scheduler.every(POLL_INTERVAL_MS, 'port mapping', async () => {
    const router = clock.nowMs() >= renewAtMs && mesh.isBehindNat() ? defaultGateway() : null;
    if (router === null) return;
    renewAtMs = clock.nowMs() + RENEW_MS;
    const lifetimeMs = await mapPort(port, (protocol, seconds) =>
      requestMapping(router, protocol, port, seconds),
    );
    renewAtMs = clock.nowMs() + chooseRenewalDelayMs(lifetimeMs, wasMapped);
    if (lifetimeMs > 0 && !wasMapped)
      log.info('NAT-PMP port mapping established', { router, port });
    wasMapped = lifetimeMs > 0;
  });
}

/** What the gateway granted, which may differ from the request. */
export interface PortMapping {
  readonly externalPort: number;
  readonly lifetimeSeconds: number;
}

/**
 * Maps the port for TCP and UDP, with one request at a time (RFC 6886 3.1). Returns the shorter of
 * the two lifetimes, or 0 if the port is not mapped.
 */
export async function mapPort(
  port: number,
  request: (protocol: Protocol, seconds: number) => Promise<PortMapping | null>,
): Promise<number> {
  const tcp = await request('tcp', LIFETIME_SECONDS);
  if (tcp === null) return 0;
  const udp = await request('udp', LIFETIME_SECONDS);
  if (tcp.externalPort === port && udp?.externalPort === port)
    return 1000 * Math.min(tcp.lifetimeSeconds, udp.lifetimeSeconds);
  // Peers only try the router's own port number, so a mapping to any other port is useless.
  await request('tcp', 0);
  if (udp !== null) await request('udp', 0);
  return 0;
}

/**
 * Returns the time until the next request. A mapping is renewed halfway to its expiry (RFC 6886
 * 3.3), and a renewal that failed is repeated at the next poll.
 */
export function chooseRenewalDelayMs(lifetimeMs: number, wasMapped: boolean): number {
  if (lifetimeMs > 0) return Math.min(RENEW_MS, lifetimeMs / 2);
  return wasMapped ? 0 : RENEW_MS;
}

/**
 * Sends a NAT-PMP request to the gateway at address `router`. A lifetime of 0 seconds deletes the
 * mapping. Returns null if the gateway refuses or does not respond.
 */
async function requestMapping(
  router: Ip,
  protocol: Protocol,
  localPort: number,
  seconds: number,
): Promise<PortMapping | null> {
  const operation = PROTOCOLS[protocol];
  const wanted = seconds === 0 ? 0 : localPort;
  const request = new ByteWriter(12).u8(0).u8(operation).u16be(0).u16be(localPort);
  const bytes = request.u16be(wanted).u32be(seconds).finish();
  const socket = DgramAsPromised.createSocket('udp4');
  const receive = async (): Promise<PortMapping | null> => {
    for await (const { msg, rinfo } of socket) {
      const mapping =
        rinfo.address === router ? parseResponse(msg, operation, localPort) : undefined;
      if (mapping !== undefined) return mapping;
    }
    return null;
  };
  try {
    await socket.bind();
    const response = receive().catch(() => null);
    for (const waitMs of WAITS_MS) {
      // Ignore send errors. They have the same effect as a request that gets no response.
      await socket.send(bytes, PORT, router).catch(() => {});
      // The library's `setTimeout` is unsuitable: after a timeout, the next `send` fails too.
      const mapping = await Promise.race([response, delay(waitMs, undefined, { ref: false })]);
      if (mapping !== undefined) return mapping;
    }
    return null;
  } catch {
    // The socket could not be bound. The next renewal tries again.
    return null;
  } finally {
    await socket.close();
  }
}

/**
 * Parses a NAT-PMP response. Returns null if the gateway refused the request, and undefined if the
 * datagram is not a response to the given operation and port.
 */
export function parseResponse(
  response: Uint8Array,
  operation: number,
  localPort: number,
): PortMapping | null | undefined {
  if (
    response.length < RESPONSE_BYTES ||
    response[0] !== 0 ||
    response[1] !== RESPONSE + operation
  ) {
    return undefined;
  }
  const reader = new ByteReader(response, 2);
  const result = reader.u16be();
  reader.u32be();
  if (result !== 0) return null;
  if (reader.u16be() !== localPort) return undefined;
  return { externalPort: reader.u16be(), lifetimeSeconds: reader.u32be() };
}

function defaultGateway(): Ip | null {
  return withRouteNetlink((netlink) => {
    const routes = netlink.routes(4).filter(({ destination }) => destination.prefixLength === 0);
    return routes.find(({ gateway }) => gateway !== null)?.gateway ?? null;
  });
}
