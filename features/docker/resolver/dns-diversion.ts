/**
 * Diverts a container's DNS queries from Docker's resolver to the router, with nftables rules in
 * the container's own network namespace:
 *
 *   table ip weave-dns    127.0.0.11:53 ⇄ 127.0.0.11:6787, except from 127.0.0.12
 *
 * The ports are rewritten without connection tracking. With NAT, a program that keeps one socket
 * for all of its queries, as nginx does, would stay with the resolver that it reached first.
 * Every method except `close` throws `nft-failed` if the kernel rejects its change.
 */
import { type NetnsHandle, runInsideNetns } from '../../../host/linux/netns-manager.ts';
import { errorText, WeaveError } from '../../../lib/core/errors.ts';
import { type Ip, parseIp } from '../../../lib/core/ip.ts';
import {
  NETLINK_NETFILTER,
  NetlinkEventSocket,
} from '../../../lib/sys/netlink/netlink-event-socket.ts';
import {
  acceptVerdict,
  matchAfter,
  matchNetwork,
  matchProtocol,
  matchTransportBytes,
  NftablesBatch,
  type NftExpression,
  notrackExpression,
  setTransportBytes,
} from '../../../lib/sys/netlink/nftables-batch.ts';

/** The name server in the resolv.conf of every container on a user-defined network. */
export const DOCKER_RESOLVER = { ip: parseIp('127.0.0.11'), port: 53 };
export const ROUTER_RESOLVER = { ip: DOCKER_RESOLVER.ip, port: 6787 };
/** The source of the router's own queries to Docker's resolver, which are not diverted. */
export const FORWARDING_SOURCE = { ip: parseIp('127.0.0.12'), port: 0 };
const NFPROTO_IPV4 = 2;
const OUTPUT_HOOK = 3;
/** The chain runs before connection tracking (-200), and before Docker's DNAT (-100). */
const DIVERSION = { table: 'weave-dns', name: 'output', hook: OUTPUT_HOOK, priority: -300 };
const UDP = { protocol: 17, checksumOffset: 6 };
const TCP = { protocol: 6, checksumOffset: 16 };
const PORT_OFFSETS = { source: 0, destination: 2 };
/** It must hold an error reply, which includes a copy of the rejected rule. */
const REPLY_BUFFER_BYTES = 8192;

type Side = keyof typeof PORT_OFFSETS;

export class DnsDiversion {
  readonly #socket: NetlinkEventSocket;

  constructor(netns: NetnsHandle) {
    const open = () => NetlinkEventSocket.open([], NETLINK_NETFILTER, REPLY_BUFFER_BYTES);
    this.#socket = runInsideNetns(netns, open);
  }

  /**
   * Starts diverting queries. The kernel ends the diversion if this process dies, so that the
   * container can still resolve external names. Kernels before 5.12 cannot do that.
   */
  start(): void {
    try {
      this.#commit(buildDiversion({ isOwned: true }));
    } catch {
      this.#commit(buildDiversion({ isOwned: false }));
    }
  }

  /** Keeps diverting queries after this process has exited, so that they wait for its successor. */
  keepUntil(untilWallMs: number): void {
    this.#commit(buildDiversion({ isOwned: false, untilWallMs }));
  }

  stop(): void {
    this.#commit(withoutTable(DIVERSION.table));
  }

  close(): void {
    this.#socket.close();
  }

  #commit(batch: NftablesBatch): void {
    try {
      batch.commit(this.#socket, 'update of the DNS rules');
    } catch (error) {
      throw new WeaveError('nft-failed', errorText(error), { cause: error });
    }
  }
}

/** Returns a batch that deletes a table. Adding it first makes that succeed if there is none. */
const withoutTable = (table: string): NftablesBatch =>
  new NftablesBatch(NFPROTO_IPV4).addTable(table).deleteTable(table);

function buildDiversion({ isOwned = false, untilWallMs = Infinity }): NftablesBatch {
  const batch = withoutTable(DIVERSION.table).addTable(DIVERSION.table, { isOwned });
  batch.addChain(DIVERSION).addRule(DIVERSION, acceptForwardedQueries());
  if (untilWallMs !== Infinity)
    batch.addRule(DIVERSION, [...matchAfter(untilWallMs), acceptVerdict]);
  for (const { protocol, checksumOffset } of [UDP, TCP]) {
    const rewrite = (side: Side, from: number, to: number): NftExpression[] => [
      ...matchResolver(protocol, side, from),
      notrackExpression,
      ...setTransportBytes(PORT_OFFSETS[side], encodePort(to), checksumOffset),
    ];
    batch.addRule(DIVERSION, rewrite('destination', DOCKER_RESOLVER.port, ROUTER_RESOLVER.port));
    batch.addRule(DIVERSION, rewrite('source', ROUTER_RESOLVER.port, DOCKER_RESOLVER.port));
  }
  return batch;
}

const matchAddress = (side: Side, address: Ip): NftExpression[] =>
  matchNetwork(side, { address, prefixLength: 32 });

const acceptForwardedQueries = (): NftExpression[] => [
  ...matchAddress('source', FORWARDING_SOURCE.ip),
  acceptVerdict,
];

const matchResolver = (protocol: number, side: Side, port: number): NftExpression[] => [
  ...matchAddress(side, DOCKER_RESOLVER.ip),
  ...matchProtocol(protocol),
  ...matchTransportBytes(PORT_OFFSETS[side], encodePort(port)),
];

const encodePort = (port: number): Uint8Array => Uint8Array.of(port >> 8, port & 0xff);
