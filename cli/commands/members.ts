/**
 * `weave remove` and `weave password rotate` can be run on any host and affect the whole network.
 * Both generate a new network password, which removed hosts cannot obtain.
 */
import { CHANGE_MEMBERS_ENDPOINT } from '../../api/members.js';
import type { RouterStatusReport } from '../../api/report.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CliCommandError, CommandUsageError, EXIT_CODES } from '../exit.js';
import { parseCommandArgs } from '../parse-args.js';

/** Maximum number of host names to list in one message. */
const MAX_NAMES = 20;

interface KnownHost {
  readonly peer: string;
  readonly nickname: string;
  /** The host's overlay address, or empty if it has none. */
  readonly address: string;
  readonly hostname: string;
  /** Fingerprint of the host's public key, or null for a Weave Net 2 host, which has no key. */
  readonly fingerprint: string | null;
  /** Peer name of the host that issued the token with which this host joined the network. */
  readonly admittedBy: string | null;
  /**
   * The time at which the host joined the network. It is only set for hosts that joined recently,
   * and is null for all others.
   */
  readonly newSince: string | null;
  readonly hasLeft: boolean;
}

export const remove: Command = {
  name: 'remove',
  summary: 'permanently remove hosts from the network',
  usage: ['remove [--yes] [--keep-new] [--undo] HOST...'],
  options: [
    ['HOST', "nickname, overlay address, peer name or fingerprint, as shown by 'weave status'"],
    ['--keep-new', 'do not also remove the hosts that joined within the last day'],
    ['--undo', 'readmit the hosts that were removed by HOST'],
    ['--yes', 'do not ask for confirmation'],
  ],
  async run(args, context) {
    const { positionals, switches } = await parseCommandArgs(args, {
      switches: ['yes', 'undo', 'keep-new'],
    });
    if (positionals.length === 0) throw new CommandUsageError('expected a host');
    const report = await context.router.report();
    const hosts = listHosts(report);
    const gone = switches.has('undo') ? removedHosts(report) : [];
    // A host that has rejoined with a new key appears once for each of its keys. Keep only one
    // entry per peer name.
    const all = [...new Map([...gone, ...hosts].map((host) => [host.peer, host])).values()];
    const removed = [...new Set(positionals.map((query) => findHost(query, all)))];
    if (removed.some(({ peer }) => peer === report.Router.Name)) {
      const text =
        "a host cannot remove itself; run this command on another host, or run 'weave reset' here";
      throw new CliCommandError(EXIT_CODES.failed, text);
    }
    const back = gone.filter(
      (host) => !removed.includes(host) && removed.some(({ peer }) => peer === host.removedBy),
    );
    let names = list(removed);
    if (switches.has('undo') && back.length === 0) {
      throw new CliCommandError(
        EXIT_CODES.failed,
        `${names} has not removed any hosts. To readmit a removed host, run 'weave join-token'`,
      );
    }
    const isSuspect = ({ admittedBy, newSince }: KnownHost): boolean =>
      newSince !== null || removed.some(({ peer }) => peer === admittedBy);
    const recentHosts = hosts.filter((host) => !removed.includes(host) && isSuspect(host));
    context.note(`Without a new join token, ${names} cannot rejoin, even from a copy of its disk.`);
    if (recentHosts.length > 0 && !switches.has('keep-new')) {
      const labelled = recentHosts.map((host) => ({
        ...host,
        nickname: formatNameWithJoinTime(host),
      }));
      context.note(
        `These hosts may have joined using credentials from ${names}: ${list(labelled)}.`,
      );
      const stay = switches.has('yes')
        ? null
        : await context.host.confirm('Do you trust these hosts?');
      if (stay === null) {
        const text =
          'nothing was changed: add --keep-new to keep these hosts, or name them as arguments to remove them too';
        throw new CliCommandError(EXIT_CODES.failed, text);
      }
      if (!stay) removed.push(...recentHosts.splice(0));
      names = list(removed);
    }
    if (back.length > 0) context.note(`These hosts will be allowed to rejoin: ${list(back)}.`);
    warnAboutLegacyPeers(hosts, removed, report, context);
    if (!switches.has('yes')) await confirm(`Remove ${names}?`, context);
    const rest = `kept ${list(recentHosts)}, which may have joined using credentials from the removed ${removed.length === 1 ? 'host' : 'hosts'}`;
    const done = `Removed ${names}${recentHosts.length === 0 ? '' : `; ${rest}`}`;
    await change({ removed, back }, done, context);
    return EXIT_CODES.ok;
  },
};

export const password: Command = {
  name: 'password',
  summary: 'change the network password without downtime',
  usage: ['password rotate [--yes]'],
  options: [
    [
      'rotate',
      'distribute a new password to all hosts; connections stay up, and existing join tokens are revoked',
    ],
    ['--yes', 'do not ask for confirmation, even if Weave Net 2 hosts will be disconnected'],
  ],
  async run(args, context) {
    const { positionals, switches } = await parseCommandArgs(args, { switches: ['yes'] });
    if (positionals.join(' ') !== 'rotate') throw new CommandUsageError("expected 'rotate'");
    const report = await context.router.report();
    const hasLegacyPeers = warnAboutLegacyPeers(listHosts(report), [], report, context);
    if (hasLegacyPeers && !switches.has('yes')) await confirm('Change the password?', context);
    await change({ removed: [], back: [] }, 'Done', context);
    return EXIT_CODES.ok;
  },
};

/**
 * Lists the hosts of the network. The hosts on the membership list come first. They are followed by
 * the peers that are not on that list because they have no host key (Weave Net 2 peers).
 */
function listHosts({ Router, WeaveNet }: RouterStatusReport): readonly KnownHost[] {
  const members = WeaveNet?.Members ?? null;
  if (members === null) {
    throw new CliCommandError(
      EXIT_CODES.failed,
      'hosts cannot be removed from this network because it has no password; to set a password, restart all hosts together',
    );
  }
  const withKey = members.Hosts.map(
    ({ Peer, NickName, Fingerprint, AdmittedBy, NewSince, HasLeft }) => ({
      peer: Peer,
      nickname: NickName,
      fingerprint: Fingerprint,
      admittedBy: AdmittedBy,
      hasLeft: HasLeft,
      newSince: NewSince,
      ...findOverlayName(Peer, WeaveNet),
    }),
  );
  const known = new Set(withKey.map(({ peer }) => peer));
  const others = (Router.Peers ?? []).filter(({ Name }) => !known.has(Name));
  const withoutKey = others.map(({ Name, NickName }) => ({
    peer: Name,
    nickname: NickName,
    fingerprint: null,
    admittedBy: null,
    hasLeft: false,
    newSince: null,
    ...findOverlayName(Name, WeaveNet),
  }));
  return [...withKey, ...withoutKey];
}

function findOverlayName(peer: string, extras: RouterStatusReport['WeaveNet']) {
  const { Address = '', Hostname = '' } =
    (extras?.Hosts ?? []).find((host) => host.Peer === peer) ?? {};
  return { address: Address, hostname: Hostname.replace(/\.$/, '') };
}

/** Returns the removed hosts, each with the peer that removed it. */
const removedHosts = ({
  WeaveNet,
}: RouterStatusReport): readonly (KnownHost & { removedBy: string })[] =>
  (WeaveNet?.Members?.Removed ?? []).map(({ Peer, NickName, Fingerprint, RemovedBy }) => ({
    peer: Peer,
    nickname: NickName,
    fingerprint: Fingerprint,
    address: '',
    hostname: '',
    admittedBy: null,
    newSince: null,
    hasLeft: true,
    removedBy: RemovedBy,
  }));

function findHost(query: string, hosts: readonly KnownHost[]): KnownHost {
  const named = hosts.filter(({ peer, nickname, fingerprint, address, hostname }) =>
    [peer, nickname, fingerprint, address, hostname].includes(query),
  );
  const present = named.filter(({ hasLeft }) => !hasLeft);
  const found = present.length > 0 ? present : named;
  const [host] = found;
  if (host !== undefined && found.length === 1) return host;
  const choice = found.map(({ peer, address }) => (address === '' ? peer : `${peer} (${address})`));
  const text =
    host === undefined
      ? `no host "${query}" in this network; 'weave status members' lists them`
      : `several hosts are named ${query}; choose one: ${choice.join(', ')}`;
  throw new CliCommandError(EXIT_CODES.failed, text);
}

/**
 * Warns that Weave Net 2 peers will be disconnected, because they cannot receive the new network
 * password. Returns true if a warning was printed.
 */
function warnAboutLegacyPeers(
  hosts: readonly KnownHost[],
  removed: readonly KnownHost[],
  { WeaveNet }: RouterStatusReport,
  { note }: CommandContext,
): boolean {
  const left = hosts.filter((host) => host.fingerprint === null && !removed.includes(host));
  if (left.length === 0) return false;
  const file = WeaveNet?.Members?.PasswordFile ?? null;
  const where = file === null ? '' : ` from ${file}`;
  note(
    `These Weave Net 2 hosts will be disconnected until you restart them with the new password${where}: ${list(left)}.`,
  );
  return true;
}

async function confirm(question: string, { host }: CommandContext): Promise<void> {
  const answer = await host.confirm(question);
  if (answer === true) return;
  const reason =
    answer === null ? 'add --yes to confirm without a terminal' : 'nothing was changed';
  throw new CliCommandError(EXIT_CODES.failed, reason);
}

/**
 * Asks the router to remove or readmit hosts and to change the network password, then prints the
 * result.
 * @param done The start of the result message, without a full stop.
 */
async function change(
  { removed, back }: Readonly<Record<'removed' | 'back', readonly KnownHost[]>>,
  done: string,
  context: CommandContext,
): Promise<void> {
  const peerNames = (hosts: readonly KnownHost[]): string[] => hosts.map(({ peer }) => peer);
  const request = { remove: peerNames(removed), back: peerNames(back) };
  const reply = await context.router.call(CHANGE_MEMBERS_ENDPOINT, request);
  const { members, awaited, addresses, faults } = reply;
  const updated = members - awaited.length;
  const isOne = awaited.length === 1;
  const when = isOne ? 'it reconnects' : 'they reconnect';
  const rest = `${awaited.slice(0, MAX_NAMES).join(', ')} will receive it when ${when}`;
  const all = members === 2 ? 'both' : `all ${members}`;
  const lines = [
    awaited.length === 0
      ? `${done}${members === 1 ? '' : `; ${all} hosts have the new password`}.`
      : `${done}; ${updated} of ${members} hosts have the new password, and ${rest}.`,
    ...(updated === 1 && members > 1
      ? [`Keep this router running until ${isOne ? 'that host' : 'one of those hosts'} reconnects.`]
      : []),
    ...(addresses > 1 ? [`${addresses} addresses were reclaimed.`] : []),
    ...faults.map((fault) => `Warning: ${fault}`),
  ];
  printResult(context, lines.map((line) => `${line}\n`).join(''), reply);
}

/** Formats a host's name with its join time if it joined recently, such as `host9 (21:04)`. */
function formatNameWithJoinTime({ nickname, peer, newSince }: KnownHost): string {
  const name = nickname || peer;
  return newSince === null ? name : `${name} (${new Date(newSince).toTimeString().slice(0, 5)})`;
}

function list(hosts: readonly KnownHost[]): string {
  const names = hosts.slice(0, MAX_NAMES).map(({ peer, nickname }) => nickname || peer);
  const rest = hosts.length - names.length;
  return rest === 0 ? names.join(', ') : `${names.join(', ')} and ${rest} more`;
}
