/** Implements `GET /ping`, which measures the RTT to a neighbour or to an overlay address. */

import type { SleeveTransport } from '../../fastdp/io/sleeve-transport.ts';
import type { PingReply, PingTarget } from '../../lib/api/probe-endpoints.ts';
import { DecodeError, RequestError } from '../../lib/core/errors.ts';
import { isIpv6, parseIp } from '../../lib/core/ip.ts';
import { ETHERNET_HEADER_BYTES } from '../../lib/core/limits.ts';
import { formatMac, type Mac } from '../../lib/core/mac.ts';
import { formatPeerName, type PeerName, parsePeerName } from '../../lib/core/peer-name.ts';
import type { FeatureContext } from '../../workloads/context.ts';

type PingContext = FeatureContext & { readonly sleeve: SleeveTransport };

/**
 * Sends one ping probe to a directly connected peer or to an overlay IP address, and returns the
 * result.
 * @throws {RequestError} With code `ping-invalid` if the target is malformed or an IPv6 address, or
 *   with code `no-neighbour` if this router has no connection to the peer.
 */
export async function pingTarget(target: PingTarget, context: PingContext): Promise<PingReply> {
  return 'peer' in target
    ? await pingPeer(parse(target.peer, parsePeerName), target.packetBytes, context)
    : await pingAddress(target.address, context);
}

async function pingPeer(
  peer: PeerName,
  packetBytes: number,
  { sleeve }: PingContext,
): Promise<PingReply> {
  const result = await sleeve.ping(peer, packetBytes + ETHERNET_HEADER_BYTES);
  if (result === 'no-neighbour') {
    const text = `this router has no connection to ${formatPeerName(peer)}`;
    throw new RequestError('no-neighbour', text, 409);
  }
  const milliseconds = result === 'lost' ? null : rounded(result);
  return { milliseconds, mac: null, peer: formatPeerName(peer) };
}

async function pingAddress(text: string, context: PingContext): Promise<PingReply> {
  const address = parse(text, parseIp);
  if (isIpv6(address)) {
    const reason = `cannot probe ${address}: the router probes only IPv4 addresses; test it with 'ping' instead`;
    throw new RequestError('ping-invalid', reason);
  }
  const answer = await context.arpProber.ping(address);
  if (answer === null) return { milliseconds: null, mac: null, peer: null };
  const mac = formatMac(answer.mac);
  const peer = await peerOf(answer.mac, context);
  return {
    milliseconds: rounded(answer.milliseconds),
    mac,
    peer: peer === null ? null : formatPeerName(peer),
  };
}

async function peerOf(
  mac: Mac,
  { sleeve, localPeer, attachments }: PingContext,
): Promise<PeerName | null> {
  if ((await attachments.list()).some((local) => local.mac === formatMac(mac))) return localPeer;
  const { macs } = await sleeve.status();
  return macs.find((entry) => entry.mac === mac)?.peer ?? null;
}

const rounded = (ms: number): number => Math.round(ms * 1000) / 1000;

function parse<T>(text: string, parser: (text: string) => T): T {
  try {
    return parser(text);
  } catch (error) {
    if (error instanceof DecodeError) throw new RequestError('ping-invalid', error.message);
    throw error;
  }
}
