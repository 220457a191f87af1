/** Issues join tokens and formats the command that redeems them. */

import {
  JOIN_TOKEN_ENDPOINT,
  type JoinTokenReply,
  type JoinTokenRequest,
} from '../lib/api/join/join-endpoints.js';
import type { MembershipReport, RouterStatusReport } from '../lib/api/status-report.js';
import { parseEndpoint } from '../lib/core/ip.js';
import { DEFAULT_MESH_PORT } from '../lib/core/mesh-ports.js';
import {
  formatTargetHost,
  isPrivateTarget,
  parseTargetHost,
  parseTargetPort,
  replaceTargetPort,
} from '../lib/core/peer-target-address.js';
import { sh } from '../lib/core/shell.js';
import type { CommandContext } from './command-interface.js';

export interface JoinInvitation extends Omit<JoinTokenReply, 'port'> {
  /** The `PEER` argument of `weave join`: members' addresses, separated by commas. */
  readonly peer: string;
  /** The complete command for the new host. It contains the token. */
  readonly command: string;
}

/** Maximum number of other members that a join command names. */
const MAX_FORWARDERS = 2;
const PLACEHOLDER = 'PUBLIC_ADDRESS';

/** The token is piped from `echo`, a shell builtin, so it never appears in the process list. */
export async function requestJoinInvitation(
  limits: JoinTokenRequest,
  context: CommandContext,
  address?: string,
): Promise<JoinInvitation> {
  const { port: _, ...issued } = await context.router.call(JOIN_TOKEN_ENDPOINT, limits);
  const peer = address ?? formatJoinAddresses(await context.router.report(), context);
  return {
    peer,
    command: sh`echo ${issued.token} | ` + formatJoinCommand(peer, context),
    ...issued,
  };
}

/**
 * Issues the tokens that `weave launch` and `npm start` print, and returns the instructions. The
 * least exposed host should be the admin, so only a founder that may be a server invites one.
 */
export async function inviteNextHost(context: CommandContext): Promise<string> {
  const invite = async (intro: string, isAdmin: boolean, address?: string): Promise<string> => {
    const { command } = await requestJoinInvitation(
      { seconds: 3600, uses: 1, isAdmin },
      context,
      address,
    );
    return `${intro} (the token is secret, single-use and valid for an hour):\n\n    ${command}\n`;
  };
  const there = `run this as root ${context.host.isPackaged ? '' : 'in a clone '}on that host`;
  const report = await context.router.report();
  // The rotation that `weave join` suggests would revoke a token.
  if (isPairOfAdmins(report.members)) return "To add another host, run 'weave join-token'.";
  if (report.members?.hosts.length !== 1)
    return await invite(`To add another host, ${there}`, false);
  if (!isBehindNat(context)) {
    const admin = await invite(
      `To add a second admin, such as your machine at home, ${there}`,
      true,
    );
    return `${admin}\nFor hosts that you trust less, run 'weave join-token'.\n`;
  }
  // A cloud server with one-to-one NAT looks like a host at home.
  const worker = await invite(`To add a worker, such as a rented server, ${there}`, false);
  const intro =
    "If this host is the rented server, run this at home instead, with the server's public address, to add an admin";
  return `${worker}\n${await invite(intro, true, withPort(PLACEHOLDER, report.port))}`;
}

/** Returns whether the network consists of two admins, as it does after a server's invitation. */
export const isPairOfAdmins = (members: MembershipReport | null | undefined): boolean =>
  members?.hosts.length === 2 &&
  members.legacyPeers.length === 0 &&
  members.hosts.every(({ role }) => role === 'admin');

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
 */
export function formatJoinAddresses(report: RouterStatusReport, context: CommandContext): string {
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
  // The targets from LAN discovery contain a space, and are not addresses.
  const forwarders = (
    report.encryption && isBehindNat(context) ? [...observed, ...dialled, ...report.targets] : []
  )
    .filter((target) => !isPrivateTarget(target) && !target.includes(' '))
    .map((target) => withPort(parseTargetHost(target), parseTargetPort(target) ?? report.port));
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
