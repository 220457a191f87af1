/**
 * `weave remove` and `weave password rotate`: on any one host, for the whole network. Both give it a
 * new password, which a removed host can't learn.
 */
import { CHANGE_MEMBERS } from '../../api/members.js';
import type { Report } from '../../api/report.js';
import { type Command, type CommandContext, printResult } from '../command-interface.js';
import { CommandFailure, EXIT, UsageFailure } from '../exit.js';
import { parseWords } from '../parse-words.js';

/** In one sentence. */
const MAX_NAMES = 20;

interface KnownHost {
  readonly peer: string;
  readonly nickname: string;
  /** On the overlay, and the name of that without the domain's final dot; empty: it has none. */
  readonly address: string;
  readonly hostname: string;
  /** null: it has no key, as with Weave Net 2. */
  readonly fingerprint: string | null;
  /** Peer name. */
  readonly letInBy: string | null;
  /** See `ReportMembers`. */
  readonly newSince: string | null;
  readonly hasLeft: boolean;
}

export const remove: Command = {
  name: 'remove',
  summary: 'shut hosts out of the network for good',
  usage: ['remove [--yes] [--keep-new] [--undo] HOST...'],
  options: [
    ['HOST', 'name, address on the overlay, peer name or fingerprint, as in the status'],
    ['--keep-new', 'hosts that joined less than a day ago are yours, and stay'],
    ['--undo', 'let hosts in again that HOST has removed'],
    ['--yes', "don't ask"],
  ],
  async run(words, context) {
    const { positionals, switches } = await parseWords(words, {
      switches: ['yes', 'undo', 'keep-new'],
    });
    if (positionals.length === 0) throw new UsageFailure('expected a host');
    const report = await context.router.report();
    const hosts = hostsOf(report);
    const gone = switches.has('undo') ? removedHosts(report) : [];
    // A host that came again has several keys.
    const all = [...new Map([...gone, ...hosts].map((host) => [host.peer, host])).values()];
    const removed = [...new Set(positionals.map((word) => findHost(word, all)))];
    if (removed.some(({ peer }) => peer === report.Router.Name)) {
      const text = "a host can't remove itself: do it on another one, or run 'weave reset' here";
      throw new CommandFailure(EXIT.failed, text);
    }
    const back = gone.filter(
      (host) => !removed.includes(host) && removed.some(({ peer }) => peer === host.removedBy),
    );
    let names = list(removed);
    if (switches.has('undo') && back.length === 0) {
      throw new CommandFailure(
        EXIT.failed,
        `${names} has removed no host. To let a removed host in again, run 'weave join-token'`,
      );
    }
    const isLetIn = ({ letInBy, newSince }: KnownHost): boolean =>
      newSince !== null || removed.some(({ peer }) => peer === letInBy);
    const guests = hosts.filter((host) => !removed.includes(host) && isLetIn(host));
    context.note(
      `Without a new join token, ${names} can't come back, even with a copy of its disk.`,
    );
    if (guests.length > 0 && !switches.has('keep-new')) {
      const told = guests.map((host) => ({ ...host, nickname: withTime(host) }));
      context.note(`These hosts may have joined with what was on ${names}: ${list(told)}.`);
      const stay = switches.has('yes') ? null : await context.host.confirm('Are they yours?');
      if (stay === null) {
        const text = 'nothing was changed: add --keep-new if they are yours, or name them as well';
        throw new CommandFailure(EXIT.failed, text);
      }
      if (!stay) removed.push(...guests.splice(0));
      names = list(removed);
    }
    if (back.length > 0) context.note(`These hosts can come back: ${list(back)}.`);
    noteOriginals(hosts, removed, report, context);
    if (!switches.has('yes')) await confirm(`Remove ${names}?`, context);
    const isOne = guests.length === 1;
    const rest = `${list(guests)}, which may have joined with its help, ${isOne ? 'stays' : 'stay'}`;
    const done = `Removed ${names}${guests.length === 0 ? '' : `; ${rest}`}`;
    await change({ removed, back }, done, context);
    return EXIT.ok;
  },
};

export const password: Command = {
  name: 'password',
  summary: 'change the password of the network while it runs',
  usage: ['password rotate [--yes]'],
  options: [
    ['rotate', 'give all hosts a new one; connections go on, and older join tokens become void'],
    ['--yes', "don't ask, even if hosts with Weave Net 2 get disconnected"],
  ],
  async run(words, context) {
    const { positionals, switches } = await parseWords(words, { switches: ['yes'] });
    if (positionals.join(' ') !== 'rotate') throw new UsageFailure("expected 'rotate'");
    const report = await context.router.report();
    const hasOriginals = noteOriginals(hostsOf(report), [], report, context);
    if (hasOriginals && !switches.has('yes')) await confirm('Change the password?', context);
    await change({ removed: [], back: [] }, 'Done', context);
    return EXIT.ok;
  },
};

/** This one comes first. */
function hostsOf({ Router, WeaveNet }: Report): readonly KnownHost[] {
  const members = WeaveNet?.Members ?? null;
  if (members === null) {
    throw new CommandFailure(
      EXIT.failed,
      "this network has no password, so it can't keep a host out; to add one, restart all hosts together",
    );
  }
  const withKey = members.Hosts.map(
    ({ Peer, NickName, Fingerprint, LetInBy, NewSince, HasLeft }) => ({
      peer: Peer,
      nickname: NickName,
      fingerprint: Fingerprint,
      letInBy: LetInBy,
      hasLeft: HasLeft,
      newSince: NewSince,
      ...overlayNameOf(Peer, WeaveNet),
    }),
  );
  const known = new Set(withKey.map(({ peer }) => peer));
  const others = (Router.Peers ?? []).filter(({ Name }) => !known.has(Name));
  const withoutKey = others.map(({ Name, NickName }) => ({
    peer: Name,
    nickname: NickName,
    fingerprint: null,
    letInBy: null,
    hasLeft: false,
    newSince: null,
    ...overlayNameOf(Name, WeaveNet),
  }));
  return [...withKey, ...withoutKey];
}

function overlayNameOf(peer: string, extras: Report['WeaveNet']) {
  const { Address = '', Hostname = '' } =
    (extras?.Hosts ?? []).find((host) => host.Peer === peer) ?? {};
  return { address: Address, hostname: Hostname.replace(/\.$/, '') };
}

/** With who has removed them. */
const removedHosts = ({ WeaveNet }: Report): readonly (KnownHost & { removedBy: string })[] =>
  (WeaveNet?.Members?.Removed ?? []).map(({ Peer, NickName, Fingerprint, RemovedBy }) => ({
    peer: Peer,
    nickname: NickName,
    fingerprint: Fingerprint,
    address: '',
    hostname: '',
    letInBy: null,
    newSince: null,
    hasLeft: true,
    removedBy: RemovedBy,
  }));

function findHost(word: string, hosts: readonly KnownHost[]): KnownHost {
  const named = hosts.filter(({ peer, nickname, fingerprint, address, hostname }) =>
    [peer, nickname, fingerprint, address, hostname].includes(word),
  );
  const present = named.filter(({ hasLeft }) => !hasLeft);
  const found = present.length > 0 ? present : named;
  const [host] = found;
  if (host !== undefined && found.length === 1) return host;
  const choice = found.map(({ peer, address }) => (address === '' ? peer : `${peer} (${address})`));
  const text =
    host === undefined
      ? `no host "${word}" in this network; 'weave status members' lists them`
      : `several hosts are called ${word}; choose one: ${choice.join(', ')}`;
  throw new CommandFailure(EXIT.failed, text);
}

/** They know no keys, only the password. @returns whether there are any. */
function noteOriginals(
  hosts: readonly KnownHost[],
  removed: readonly KnownHost[],
  { WeaveNet }: Report,
  { note }: CommandContext,
): boolean {
  const left = hosts.filter((host) => host.fingerprint === null && !removed.includes(host));
  if (left.length === 0) return false;
  const file = WeaveNet?.Members?.PasswordFile ?? null;
  const where = file === null ? '' : ` from ${file}`;
  note(
    'These hosts with Weave Net 2 will be disconnected until you restart them with the new password' +
      `${where}: ${list(left)}.`,
  );
  return true;
}

async function confirm(question: string, { host }: CommandContext): Promise<void> {
  const answer = await host.confirm(question);
  if (answer === true) return;
  const reason = answer === null ? 'add --yes to do it without a terminal' : 'nothing was changed';
  throw new CommandFailure(EXIT.failed, reason);
}

/** @param done what has been done, without full stop */
async function change(
  { removed, back }: Readonly<Record<'removed' | 'back', readonly KnownHost[]>>,
  done: string,
  context: CommandContext,
): Promise<void> {
  const namesOf = (hosts: readonly KnownHost[]): string[] => hosts.map(({ peer }) => peer);
  const request = { remove: namesOf(removed), back: namesOf(back) };
  const reply = await context.router.call(CHANGE_MEMBERS, request);
  const { members, awaited, addresses, faults } = reply;
  const heard = members - awaited.length;
  const isOne = awaited.length === 1;
  const when = isOne ? 'it returns' : 'they return';
  const rest = `${awaited.slice(0, MAX_NAMES).join(', ')} will get it when ${when}`;
  const all = members === 2 ? 'both' : `all ${members}`;
  const lines = [
    awaited.length === 0
      ? `${done}${members === 1 ? '' : `; ${all} hosts have the new password`}.`
      : `${done}; ${heard} of ${members} hosts have the new password, and ${rest}.`,
    ...(heard === 1 && members > 1
      ? [`Keep this router running until ${isOne ? 'it' : 'one of them'} is back.`]
      : []),
    ...(addresses > 1 ? [`${addresses} addresses are free again.`] : []),
    ...faults.map((fault) => `Warning: ${fault}`),
  ];
  printResult(context, lines.map((line) => `${line}\n`).join(''), reply);
}

/** e.g. `host9 (21:04)`: less than a day ago. */
function withTime({ nickname, peer, newSince }: KnownHost): string {
  const name = nickname || peer;
  return newSince === null ? name : `${name} (${new Date(newSince).toTimeString().slice(0, 5)})`;
}

function list(hosts: readonly KnownHost[]): string {
  const names = hosts.slice(0, MAX_NAMES).map(({ peer, nickname }) => nickname || peer);
  const rest = hosts.length - names.length;
  return rest === 0 ? names.join(', ') : `${names.join(', ')} and ${rest} more`;
}
