/** Issues join tokens and formats the command that redeems them. */

import {
  JOIN_TOKEN_ENDPOINT,
  type JoinTokenReply,
  type JoinTokenRequest,
} from '../lib/api/join/join-endpoints.ts';
import type { RouterStatusReport } from '../lib/api/status-report.ts';
import { ApiResponseError } from '../lib/api/transport.ts';
import { parseEndpoint } from '../lib/core/ip.ts';
import { DEFAULT_MESH_PORT } from '../lib/core/mesh-ports.ts';
import {
  formatTargetHost,
  isPrivateTarget,
  parseTargetHost,
  parseTargetPort,
  replaceTargetPort,
} from '../lib/core/peer-target-address.ts';
import { sh } from '../lib/core/shell.ts';
import type { CommandContext } from './command-interface.ts';

export interface JoinInvitation extends Omit<JoinTokenReply, 'port'> {
  /** The `PEER` argument of `weave join`: members' addresses, separated by commas. */
  readonly peer: string;
  /** The complete command for the new host. It contains the token. */
  readonly command: string;
}

/** Maximum number of other members that a join command names. */
const MAX_FORWARDERS = 2;
const PLACEHOLDER = 'PUBLIC_ADDRESS';
/** The HTTP status with which the router refuses a hand-over token. */
const HAND_OVER_REFUSED = 409;

/** The token is piped from `echo`, a shell builtin, so it never appears in the process list. */
export async function requestJoinInvitation(
  limits: JoinTokenRequest,
  context: CommandContext,
  address?: string,
): Promise<JoinInvitation> {
  const { port: _, ...issued } = await context.router.call(JOIN_TOKEN_ENDPOINT, limits);
  const peer =
    address ?? formatJoinAddresses(await context.router.report(), context, limits.replaces);
  return {
    peer,
    command: sh`echo ${issued.token} | ` + formatJoinCommand(peer, context),
    ...issued,
  };
}

/**
 * Issues the tokens that the command which founds a network prints, and returns the instructions.
 * The least exposed host should be the admin, so a founder that may be a server offers to hand the
 * network over.
 */
export async function inviteFirstHost(context: CommandContext): Promise<string> {
  const invite = async (intro: string, handsOver: boolean, address?: string): Promise<string> => {
    const limits = { seconds: 3600, uses: 1, isAdmin: handsOver, handsOver, isForFirstHost: true };
    const { command } = await requestJoinInvitation(limits, context, address);
    return `${intro} (the token is secret, single-use and valid for an hour):\n\n    ${command}\n`;
  };
  const offerHandOver = (intro: string, address?: string): Promise<string | null> =>
    invite(intro, true, address).catch((error: unknown) => {
      if (error instanceof ApiResponseError && error.status === HAND_OVER_REFUSED) return null;
      throw error;
    });
  const there = `run this as root ${context.host.isPackaged ? '' : 'in a clone '}on that host`;
  try {
    if (!isBehindNat(context)) {
      const intro = `To make your machine at home the admin, and this host a worker, ${there}`;
      const handOver = await offerHandOver(intro);
      return handOver === null
        ? await invite(`To add another host, ${there}`, false)
        : `${handOver}\nTo keep this host the admin, get a token from 'weave join-token' instead.\n`;
    }
    // A cloud server with one-to-one NAT looks like a host at home.
    const worker = await invite(`To add a worker, such as a rented server, ${there}`, false);
    const handOver = await offerHandOver(
      "If this host is the rented server, run this at home instead, with the server's public address, to make the home the admin and this host a worker",
      withPort(PLACEHOLDER, (await context.router.report()).port),
    );
    return handOver === null ? worker : `${worker}\n${handOver}`;
  } catch (error) {
    // The router is running, so failing to issue a token is not fatal.
    if (!(error instanceof ApiResponseError)) throw error;
    return `Failed to create a join token: ${error.message}`;
  }
}

/** Says how to get a token, for the commands that print none. */
export function explainAddingHosts({ members }: RouterStatusReport): string {
  if (members?.role === 'worker')
    return "This host is a worker. To add a host, run 'weave join-token' on an admin.";
  const isAlone = members?.hosts.length === 1 && members.legacyPeers.length === 0;
  return isAlone
    ? "To add a worker, run 'weave join-token'. To make another host the admin, and this host a worker, run 'weave join-token --hand-over'."
    : "To add a host, run 'weave join-token'.";
}

const isBehindNat = ({ host }: CommandContext): boolean =>
  host.underlayAddresses().slice(0, 1).map(formatTargetHost).every(isPrivateTarget);

const withPort = (host: string, port: number): string =>
  port === DEFAULT_MESH_PORT
    ? formatTargetHost(host)
    : replaceTargetPort(formatTargetHost(host), port);

/** Returns this host's public address, or a placeholder if it is unknown. */
export function formatPublicAddress(port: number, context: CommandContext): string {
  const [address = PLACEHOLDER] = isBehindNat(context) ? [] : context.host.underlayAddresses();
  return withPort(address, port);
}

/**
 * Lists this host's addresses. Behind NAT, it adds a public address at which a member has dialled
 * this host, and the public members that this host has dialled.
 * @param replaced The peer name of a member that is being replaced, and so cannot forward the join.
 */
export function formatJoinAddresses(
  report: RouterStatusReport,
  context: CommandContext,
  replaced?: string,
): string {
  const formatTarget = (target: string): string =>
    withPort(parseTargetHost(target), parseTargetPort(target) ?? report.port);
  const own = context.host.underlayAddresses().map((address) => withPort(address, report.port));
  const observed = report.peers
    .flatMap(({ connections }) => connections)
    .flatMap(({ peer, outbound, address }) =>
      outbound && peer === report.localPeer ? address : [],
    )
    .filter((address) => parseEndpoint(address) !== null && !isPrivateTarget(address))
    .slice(0, 1);
  const dialled = report.connections
    .filter(({ outbound, state }) => outbound && state === 'established')
    .map(({ address }) => address);
  const dead = report.connections
    .filter(({ peer }) => replaced !== undefined && peer === replaced)
    .map(({ address }) => formatTarget(address));
  // The targets from LAN discovery contain a space, and are not addresses.
  const forwarders = (
    report.encryption && isBehindNat(context) ? [...observed, ...dialled, ...report.targets] : []
  )
    .filter((target) => !isPrivateTarget(target) && !target.includes(' '))
    .map(formatTarget)
    .filter((target) => !dead.includes(target));
  return (
    [...new Set([...own, ...forwarders])].slice(0, own.length + MAX_FORWARDERS).join(',') ||
    withPort(PLACEHOLDER, report.port)
  );
}

/**
 * Formats the command that a new host runs to join, without a token. If this host runs Weave Net
 * from a source checkout, the command assumes that the new host does too.
 */
export const formatJoinCommand = (peer: string, context: CommandContext): string =>
  `${context.host.isPackaged ? 'weave' : 'npm start --'} ${sh`join ${peer}`}`;
