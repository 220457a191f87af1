/**
 * What people mean by a word, in all commands and routes: a host of the mesh, an address on the
 * overlay, a pod (`NAMESPACE/NAME`), a container or another workload, or a DNS name.
 * Source: docs/reference/cli.md 5.
 */
import { RequestError } from '../core/errors.js';
import { toIp } from '../core/ip.js';
import { getEndpoint } from '../core/json-endpoint.js';
import { hostOf } from '../core/target-address.js';
import type { Report } from './report.js';
import { type AttachmentView, EXPOSED_TARGET } from './workloads.js';

/** Resolves the name of a host, pod or other workload, or an address. */
export const ENDPOINT_LOOKUP = getEndpoint<Endpoint, 'name'>('/endpoint', { query: ['name'] });

/** From `GET /endpoint?name=WORD`. */
export interface Endpoint {
  /** For messages. */
  readonly label: string;
  /** On the overlay; null: the host itself is meant. */
  readonly address: string | null;
  /** Peer name of its host; null: not known yet. */
  readonly peer: string | null;
}

const IPV4 = /^\d{1,3}(\.\d{1,3}){3}$/;
export const SHORT_ID_CHARS = 12;
/** Docker also accepts shorter ones if they are unique. */
const ID_START = /^[0-9a-f]{4,64}$/;

/** Names of Docker's containers have no slash. */
export const isPod = ({ container }: AttachmentView): boolean =>
  container?.name?.includes('/') === true;

/** A pod, the start of a container's id, or the name under which another workload was attached. */
export function shownName(one: AttachmentView): string {
  const { target, container } = one;
  if (container === null) return target;
  return isPod(one) ? String(container.name) : container.id.slice(0, SHORT_ID_CHARS);
}

/**
 * @param word the name used for attach, that of a container or pod, or the start of its id.
 * @returns one for each interface: a container may be on several networks.
 */
export function findAttachments(
  attachments: readonly AttachmentView[],
  word: string,
): readonly AttachmentView[] {
  const named = attachments.find(
    ({ target, container }) => target === word || container?.name === word,
  );
  const found =
    named ??
    attachments.find(({ container }) => ID_START.test(word) && container?.id.startsWith(word));
  if (found === undefined) return [];
  return attachments.filter((one) => shownName(one) === shownName(found));
}

/** What the router that is asked knows. */
export interface Known {
  readonly report: Report;
  readonly attachments: readonly AttachmentView[];
  /** Of a pod of the cluster, on whatever node. */
  readonly podAddresses: (name: string) => readonly string[];
}

/** @throws {RequestError} `endpoint-unknown` if nothing is called so, or several hosts are. */
export function findEndpoint(word: string, known: Known): Endpoint {
  const { report, attachments } = known;
  const found =
    hostCalled(word, report) ??
    workloadAt(word, report, attachments) ??
    podCalled(word, known) ??
    workloadCalled(word, report, attachments);
  if (found !== null) return found;
  throw new RequestError(
    'endpoint-unknown',
    `no host, workload, pod or name is called "${word.slice(0, 300)}"; 'weave status peers', ` +
      "'weave ps' and 'weave status dns' list them. Pods are written NAMESPACE/NAME",
  );
}

function hostCalled(word: string, { Router: router, WeaveNet: own }: Report): Endpoint | null {
  const peers = router.Peers ?? [];
  const named = peers.filter(
    ({ Name, NickName }) => Name === word.toLowerCase() || NickName === word,
  );
  if (named.length > 1) {
    const names = named.map(({ Name }) => Name).join(', ');
    throw new RequestError('endpoint-unknown', `several hosts are called "${word}": ${names}`);
  }
  const behind = own?.Connections.find(({ Address }) => hostOf(Address) === hostOf(word));
  const peer = named[0]?.Name ?? behind?.Peer ?? null;
  return peer === null ? null : { label: hostLabel(peer, { Router: router }), address: null, peer };
}

/** Names that workloads register say where they are. */
function workloadAt(
  address: string,
  { Router: router, DNS: dns }: Report,
  attachments: readonly AttachmentView[],
): Endpoint | null {
  if (!IPV4.test(address) || toIp(address) === null) return null;
  const here = attachments.find(({ cidrs }) =>
    cidrs.some((cidr) => cidr.startsWith(`${address}/`)),
  );
  if (here?.target === EXPOSED_TARGET) {
    return { label: `this host (${address})`, address: null, peer: router.Name };
  }
  const entry = dns?.Entries?.find((one) => one.Address === address && one.Tombstone === 0);
  const name = entry?.Hostname.replace(/\.$/, '');
  return {
    label: name === undefined ? address : `${name} (${address})`,
    address,
    peer: here === undefined ? null : router.Name,
  };
}

/** One on the network of its node stands for the node. */
function podCalled(word: string, { podAddresses, report, attachments }: Known): Endpoint | null {
  const all = podAddresses(word);
  const address = all.find((one) => IPV4.test(one)) ?? all[0];
  if (address === undefined) return null;
  const at = hostCalled(address, report) ?? workloadAt(address, report, attachments);
  return { address, peer: null, ...at, label: `${word} (${address})` };
}

function workloadCalled(
  word: string,
  report: Report,
  attachments: readonly AttachmentView[],
): Endpoint | null {
  const domain = report.DNS?.Domain ?? '';
  const names = [word, `${word}.`, `${word}.${domain}`].map((name) => name.toLowerCase());
  const entry = report.DNS?.Entries?.find(
    ({ Hostname, Address, Tombstone }) =>
      Tombstone === 0 && IPV4.test(Address) && names.includes(Hostname.toLowerCase()),
  );
  const cidr = findAttachments(attachments, word)[0]?.cidrs.find((one) => !one.includes(':'));
  const address = entry?.Address ?? cidr?.replace(/\/.*$/, '');
  if (address === undefined) return null;
  const at = workloadAt(address, report, attachments);
  return at && { ...at, label: `${word} (${address})` };
}

/** `host2`, or with its peer name if that is needed to tell it from others. */
export function hostLabel(peer: string, { Router: router }: Pick<Report, 'Router'>): string {
  const peers = router.Peers ?? [];
  const nickname = peers.find(({ Name }) => Name === peer)?.NickName ?? '';
  const isUnique = peers.filter(({ NickName }) => NickName === nickname).length === 1;
  if (nickname === '') return peer;
  return isUnique ? nickname : `${nickname} (${peer})`;
}
