/**
 * `weave ipam check`: each thing that is wrong or waits, with its cause. Empty: all is well. What
 * repairs it is in api/faults.ts.
 */
import { formatDuration } from '../core/duration.js';
import { type Cidr, formatCidr, formatIpv4 } from '../core/ipv4.js';
import { formatMac } from '../core/mac.js';
import { formatPeerName } from '../core/peer-name.js';
import { printable } from '../core/text.js';
import type { IpamFaultCode, IpamFinding, IpamStatus } from './interfaces.js';
import { doubtAboutAdvice } from './peers/rmpeer-check.js';
import { hostRangeOf, overlaps, rangeOf, sizeOf } from './space/range.js';
import { formatOtherUser, type StatusParts } from './status.js';

/** Findings about single things of a kind; the rest is counted. */
const MAX_OF_A_KIND = 20;

/** @param code null: it ends by itself. @param subject for the remedy */
const found = (text: string, code: IpamFaultCode | null = null, subject = ''): IpamFinding => ({
  code,
  text,
  subject,
});

export function explain(parts: StatusParts, status: IpamStatus, nowMs: number): IpamFinding[] {
  return [
    ...explainVote(parts, status),
    ...explainHeld(parts, status),
    ...explainOwners(parts, status, nowMs),
    ...explainAllocates(parts, status),
    ...explainClaims(parts, status),
    ...explainConflicts(parts, status),
    ...explainRefusals(parts, nowMs),
    ...explainStranded(parts, status),
    ...explainDuplicates(parts, status),
    ...explainStrangers(status),
  ];
}

function explainVote(_parts: StatusParts, { vote }: IpamStatus): IpamFinding[] {
  if (vote === null) return [];
  if (!vote.elector) {
    return [found('no other host has told this observer who owns which addresses', 'not-told')];
  }
  const missing = vote.quorum - vote.knownNodes;
  const cause =
    missing > 0
      ? `only ${vote.knownNodes} of the ${vote.quorum} peers that must agree have been heard of`
      : 'the peers that must agree have not all answered yet';
  return [found(`nobody owns addresses yet: ${cause}`, 'no-owners')];
}

function explainHeld(parts: StatusParts, { held }: IpamStatus): IpamFinding[] {
  switch (held) {
    case null:
      return [];
    case 'starting':
      return [
        found(
          'this host has just started, or stood still, and its ranges may have been taken over since; ' +
            'new addresses wait until another owner of ranges has confirmed them',
        ),
      ];
    case 'checking': {
      const names = [...parts.handshakes.awaited].map((peer) => parts.peers.describe(peer));
      return [
        found(
          'new addresses wait until these peers have confirmed that they use none of ours: ' +
            `${names.slice(0, 8).join(', ')}. That takes milliseconds, or a minute if one hangs`,
        ),
      ];
    }
    case 'cloned':
      return [found('new addresses wait for some seconds: another host may have our peer name')];
    case 'isolated': {
      const { holdings, peers, options } = parts;
      const missing = [...holdings.ring.owners()]
        .filter((peer) => peer !== options.localPeer && !peers.isReachable(peer))
        .map((peer) => peers.describe(peer));
      return [
        found(
          `this host is cut off from most owners of ranges (${missing.slice(0, 8).join(', ')}), which ` +
            'may take its ranges over, so it hands out no new addresses until they are back',
          'cut-off',
        ),
      ];
    }
  }
}

/** Whoever is away for a moment only is no fault of the allocator: its addresses stay its own. */
function explainOwners(parts: StatusParts, status: IpamStatus, nowMs: number): IpamFinding[] {
  const { peers, holdings } = parts;
  const view = { peers, owners: holdings.ring.owners() };
  const absent = status.owners.filter(({ reachable, isExcused }) => !reachable && !isExcused);
  if (absent.length > 0 && peers.known.size <= 1) {
    // That is told above.
    return status.held === 'isolated' ? [] : [explainIsolation(parts, absent)];
  }
  return absent.flatMap(({ peer, nickname, addresses, free, unreachableMs }) => {
    const doubt = doubtAboutAdvice(peer, view, nowMs);
    if (doubt?.kind === 'recent') return [];
    const share = ((100 * addresses) / status.universeAddresses).toFixed(1);
    const name = formatPeerName(peer);
    const text =
      `${name}(${printable(nickname)}) owns ${addresses} addresses (${share} % of the range, ${free} ` +
      `free when last heard of) and has been unreachable for ${formatDuration(unreachableMs)}`;
    if (doubt?.kind !== 'minority') return found(text, 'owner-gone', name);
    const here = `this host reaches only ${doubt.reached} of ${doubt.owners} owners`;
    return found(`${text}; ${here}`, 'cut-off');
  });
}

/** Who reaches nobody can't know who is dead. */
function explainIsolation({ peers }: StatusParts, absent: IpamStatus['owners']): IpamFinding {
  const names = absent.slice(0, 8).map(({ peer }) => printable(peers.describe(peer)));
  const all = absent.length > names.length ? `${names.join(', ')}, …` : names.join(', ');
  const text = `this host reaches none of the others that own addresses (${all})`;
  return found(`${text}. Those in use stay as they are`, 'cut-off');
}

function explainAllocates(parts: StatusParts, status: IpamStatus): IpamFinding[] {
  if (status.entries.length === 0 || status.held !== null) return [];
  const waiting = new Map<string, { subnet: Cidr; idents: string[] }>();
  for (const { ident, subnet } of status.pendingAllocates) {
    const key = formatCidr(subnet);
    const entry = waiting.get(key) ?? { subnet, idents: [] };
    entry.idents.push(printable(ident));
    waiting.set(key, entry);
  }
  return [...waiting].slice(0, MAX_OF_A_KIND).map(([key, { subnet, idents }]) => {
    const who = idents.slice(0, 3).join(', ') + (idents.length > 3 ? ', …' : '');
    const text = `${idents.length} request(s) wait for an address of ${key} (${who})`;
    return found(`${text}: ${whereAddressesAre(parts, subnet)}`, 'none-free');
  });
}

/** Exhaustion says how many addresses are where. */
function whereAddressesAre({ holdings, peers, options }: StatusParts, subnet: Cidr): string {
  const { ring, space } = holdings;
  const range = hostRangeOf(subnet);
  const used = space.countOwned(range) - space.countFree(range);
  const places = [`${used} in use here, ${space.countFree(range)} free here`];
  const sizes = new Map<string, number>();
  const free = ring.freeByPeer(rangeOf(subnet));
  for (const part of ring.ranges()) {
    if (part.peer === options.localPeer || !overlaps(part, range)) continue;
    const size = sizeOf({
      start: Math.max(part.start, range.start),
      end: Math.min(part.end, range.end),
    });
    const left = free.get(part.peer) ?? 0;
    const known = peers.known.has(part.peer) ? `about ${left} free` : 'unreachable';
    const who = `at ${printable(peers.describe(part.peer))} (${known})`;
    sizes.set(who, (sizes.get(who) ?? 0) + size);
  }
  for (const [who, size] of sizes) places.push(`${size} ${who}`);
  return places.slice(0, MAX_OF_A_KIND).join('; ');
}

function explainClaims({ holdings, peers }: StatusParts, status: IpamStatus): IpamFinding[] {
  return status.pendingClaims.slice(0, MAX_OF_A_KIND).map(({ ident, cidr }) => {
    const owner = holdings.ring.ownerOf(cidr.address);
    const cause = holdings.ring.isEmpty
      ? 'nobody owns addresses yet'
      : peers.isReachable(owner)
        ? `its owner ${printable(peers.describe(owner))} has been asked for it`
        : `its owner ${printable(peers.describe(owner))} is unreachable`;
    return found(`the claim of ${formatCidr(cidr)} for ${printable(ident)} waits: ${cause}`);
  });
}

function explainConflicts({ peers }: StatusParts, status: IpamStatus): IpamFinding[] {
  return status.conflicts.slice(0, MAX_OF_A_KIND).map(({ reason, theirs, sinceMs }) => {
    const who = printable(peers.describe(theirs));
    const text = `disputed for ${formatDuration(sinceMs)}, nothing is handed out of it: ${reason}`;
    return found(text, 'range-disputed', who);
  });
}

function explainRefusals({ holdings, peers }: StatusParts, nowMs: number): IpamFinding[] {
  return holdings.conflicts.refusals.map(({ peer, text, sinceMs }) => {
    const who = printable(peers.describe(peer));
    const since = formatDuration(nowMs - sinceMs);
    return found(
      `no addresses are shared with ${who} for ${since}: ${printable(text)}`,
      'ranges-differ',
      who,
    );
  });
}

function explainStranded({ peers }: StatusParts, status: IpamStatus): IpamFinding[] {
  const duplicates = new Set(status.duplicates.map(({ cidr }) => cidr.address));
  const waiting = status.stranded.filter(({ cidr }) => !duplicates.has(cidr.address));
  return waiting.slice(0, MAX_OF_A_KIND).map(({ ident, cidr, owner }) => {
    const address = formatIpv4(cidr.address);
    const who = printable(peers.describe(owner));
    if (owner === 0) {
      return found(`${address} of ${printable(ident)} waits for the range to have owners`);
    }
    const state = peers.isReachable(owner) ? 'it has been asked for it' : 'it is unreachable';
    return found(`${address} of ${printable(ident)} lies in a range of ${who}; ${state}`);
  });
}

function explainDuplicates({ peers }: StatusParts, { duplicates }: IpamStatus): IpamFinding[] {
  const findings = duplicates.slice(0, MAX_OF_A_KIND).map((one) => {
    const [address, who] = [formatIpv4(one.cidr.address), peers.describe(one.peer)];
    const users = `here by ${printable(one.ident)}, and ${formatOtherUser(one, who)}`;
    return found(`${address} is in use twice: ${users}`, 'used-twice');
  });
  const more = duplicates.length - findings.length;
  return more > 0 ? [...findings, found(`${more} more addresses are in use twice`)] : findings;
}

function explainStrangers({ strangers }: IpamStatus): IpamFinding[] {
  const findings = strangers.slice(0, MAX_OF_A_KIND).map(({ address, mac }) => {
    const text = formatIpv4(address);
    const why = `MAC ${formatMac(mac)} uses it, but didn't get it from Weave Net`;
    return found(`${text} is not handed out: ${why}`, 'stranger', text);
  });
  const more = strangers.length - findings.length;
  return more > 0 ? [...findings, found(`${more} more addresses are used like that`)] : findings;
}
