/**
 * The groups that each host needs, as it says itself on a page of the network's book. Without a page
 * of its present run a host gets every group. So a page may get lost or come late, which costs
 * others some frames at most.
 *
 *   uid u64 of the run ‖ 0 ‖ count u16 ‖ IPv4 groups, 4 each ‖ IPv6 groups, 16 each
 *   uid u64 of the run ‖ 1 ‖ why the host needs every group, UTF-8
 */
import { ByteReader, ByteWriter, fromUtf8, utf8 } from '../core/bytes.js';
import { DecodeError } from '../core/errors.js';
import {
  familyOf,
  type Group,
  groupBytes,
  type IpFamily,
  readGroup,
} from '../core/multicast-group.js';
import type { PeerName } from '../core/peer-name.js';
import { clip, printable } from '../core/text.js';
import { type PageBook, SUBJECT } from '../mesh/book/page.js';
import { MAX_GROUPS } from './local-listeners.js';

/** The groups, or why it is all of them. */
export type Needs = ReadonlySet<Group> | string;

/** Pairs of host and group. A host with which there are more gets every group. */
const MAX_PAIRS = 65_536;
const MAX_REASON_CHARS = 100;

export interface HostNeedsDeps {
  readonly book: Pick<PageBook, 'follow' | 'write'>;
  /** Names the present run of a host; null: the topology doesn't know the host. */
  readonly uidOf: (host: PeerName) => bigint | null;
}

interface Said {
  readonly uid: bigint;
  readonly needs: Needs;
}

export class HostNeeds {
  /** What another host needs has changed; null: everything, as nothing counts that it has said. */
  onNeeds: (host: PeerName, needs: Needs | null) => void = () => {};
  readonly #deps: HostNeedsDeps;
  /** BOUNDED by the authors of the book. */
  readonly #said = new Map<PeerName, Said>();
  /** Of these, what counts. */
  readonly #known = new Map<PeerName, Needs>();
  #pairs = 0;

  constructor(deps: HostNeedsDeps) {
    this.#deps = deps;
    deps.book.follow(SUBJECT.groups, {
      decode: decodeNeeds,
      onPages: (host, [said]) => {
        if (said === undefined) this.#said.delete(host);
        else this.#said.set(host, said);
        this.#review(host);
      },
    });
  }

  /** null: nothing counts that it has said, so it gets everything. */
  of(host: PeerName): Needs | null {
    return this.#known.get(host) ?? null;
  }

  /** This host needs something else from now on. */
  write(self: PeerName, needs: Needs): void {
    this.#known.set(self, needs);
    const uid = this.#deps.uidOf(self) ?? 0n;
    this.#deps.book.write(SUBJECT.groups, 0, encodeNeeds({ uid, needs }));
  }

  /** Hosts have left or begun another run. */
  handlePeersChanged(): void {
    for (const host of this.#said.keys()) this.#review(host);
  }

  #review(host: PeerName): void {
    const said = this.#said.get(host);
    const counts = said !== undefined && this.#deps.uidOf(host) === said.uid;
    const before = this.of(host);
    if (before === (counts ? said.needs : null)) return;
    this.#pairs -= countOf(before);
    this.#known.delete(host);
    if (counts) {
      const isTooMuch = this.#pairs + countOf(said.needs) > MAX_PAIRS;
      const needs = isTooMuch ? 'this network has too many groups' : said.needs;
      this.#pairs += countOf(needs);
      this.#known.set(host, needs);
    }
    this.onNeeds(host, this.of(host));
  }
}

const countOf = (needs: Needs | null): number =>
  needs === null || typeof needs === 'string' ? 0 : needs.size;

export function encodeNeeds({ uid, needs }: Said): Uint8Array {
  const writer = new ByteWriter().u64be(uid);
  if (typeof needs === 'string') return writer.u8(1).bytes(utf8(needs)).finish();
  const groups = [...needs].sort();
  const ofFamily = (family: IpFamily): Group[] => groups.filter((one) => familyOf(one) === family);
  writer.u8(0).u16be(ofFamily(4).length);
  for (const group of [...ofFamily(4), ...ofFamily(6)]) writer.bytes(groupBytes(group));
  return writer.finish();
}

/** @throws {DecodeError} `truncated`, `multicast-invalid` */
export function decodeNeeds(content: Uint8Array): Said {
  const reader = new ByteReader(content);
  const uid = reader.u64be();
  if (reader.u8() !== 0) {
    return { uid, needs: printable(clip(fromUtf8(reader.rest()), MAX_REASON_CHARS)) };
  }
  const groups = new Set<Group>();
  const read = (family: IpFamily): void => {
    groups.add(readGroup(reader.bytes(family === 4 ? 4 : 16), 0, family));
    if (groups.size > MAX_GROUPS) {
      throw new DecodeError('multicast-invalid', `a host needs more than ${MAX_GROUPS} groups`);
    }
  };
  for (let left = reader.u16be(); left > 0; left--) read(4);
  while (reader.remaining > 0) read(6);
  return { uid, needs: groups };
}
