/** A rule of `weave allow`, and its text. What is stored and shared is the text. */
import { parseHostName, ROOT } from '../../core/domain-name.js';
import { RequestError } from '../../core/errors.js';
import { hasMachines } from '../../core/host-cidr.js';
import { bitsOf, type Cidr, formatCidr, networkOf, parseCidr, toIp } from '../../core/ip.js';
import { canParse, excerpt } from '../../core/text.js';
import type { Protocol } from '../compiler/objects.js';

export const ANY = 'any';
export const NOBODY = 'nobody';
/** Of a name; DNS allows more, but nobody types those. */
const MAX_NAME_CHARS = 100;

export interface AllowRule {
  /** A name without the domain, a network, ANY or NOBODY. */
  readonly from: string;
  /** A name without the domain, or a network. */
  readonly to: string;
  /** null: all ports and protocols. */
  readonly ports: {
    readonly protocol: Protocol;
    readonly first: number;
    readonly last: number;
  } | null;
}

const invalid = (text: string): RequestError => new RequestError('rule-invalid', text);

export const isName = (end: string): boolean => !end.includes('/') && end !== ANY && end !== NOBODY;

/** @param end of a rule. @returns null: it is a name. */
export const networkIn = (end: string): Cidr | null => (end.includes('/') ? parseCidr(end) : null);

/**
 * @param target `db`, `db:53/udp`, `db:8000-8010`, `192.0.2.0/24:80`, `[2001:db8::/64]:80`
 * @param domain of the network, which names may have. @throws {RequestError} `rule-invalid`
 */
export function parseRule(source: string, target: string, domain = ROOT): AllowRule {
  const [, host = target, port] =
    /^\[(.*)\](?::(.*))?$/.exec(target) ?? /^([^:]*):([^:]*)$/.exec(target) ?? [];
  const [from, to] = [parseEnd(source, domain), parseEnd(host, domain)];
  if (to === ANY || to === NOBODY) {
    throw invalid(`"${to}" can't be a target: name the workload, host or network to protect`);
  }
  if (from === NOBODY && port !== undefined) {
    throw invalid(`rules don't close single ports: allow what ${to} needs, and the rest is closed`);
  }
  return { from, to, ports: port === undefined ? null : parsePorts(port, target) };
}

function parseEnd(text: string, domain: string): string {
  const ip = toIp(text);
  const cidr = ip === null ? text : `${ip}/${bitsOf(ip)}`;
  if (cidr.includes('/') && canParse(parseCidr)(cidr)) {
    const network = networkOf(parseCidr(cidr));
    if (!hasMachines(network)) throw invalid(`no machine has the address ${text}`);
    if (network.prefixLength > 0) return formatCidr(network);
    throw invalid(`${text} is every address: write "${ANY}" as a source, or a smaller network`);
  }
  const name = shortName(text, domain);
  const isValid = name.length <= MAX_NAME_CHARS && /^(?![\d.]+$)\w[\w.-]*$/.test(name);
  if (!isValid || !canParse(parseHostName)(text)) {
    throw invalid(`expected a name, an address or a network, got "${excerpt(text)}"`);
  }
  return name;
}

/** @param domain canonical. @returns `db` for `DB.weave.local.` */
export function shortName(name: string, domain: string): string {
  const full = name.toLowerCase().replace(/\.?$/, ROOT);
  return full.slice(0, full.endsWith(`.${domain}`) ? -domain.length - 1 : -1);
}

function parsePorts(text: string, target: string): AllowRule['ports'] {
  const [, low, high = low, protocol = 'tcp'] =
    /^(\d{1,5})(?:-(\d{1,5}))?(?:\/(tcp|udp|sctp))?$/i.exec(text) ?? [];
  const [first, last] = [Number(low), Number(high)];
  if (first > 0 && first <= last && last < 65_536) {
    return { protocol: protocol.toUpperCase() as Protocol, first, last };
  }
  throw invalid(`expected a port like 5432, 53/udp or 8000-8010 in "${excerpt(target)}"`);
}

const rangeOf = ({ first, last }: NonNullable<AllowRule['ports']>): string =>
  first === last ? `${first}` : `${first}-${last}`;

/** Equal rules have equal texts: `web [db]:5432/TCP`. */
export const ruleText = ({ from, to, ports }: AllowRule): string =>
  `${from} [${to}]${ports === null ? '' : `:${rangeOf(ports)}/${ports.protocol}`}`;

/** @returns null for a text that `ruleText` would not write. */
export function ruleOf(text: string): AllowRule | null {
  const [source = '', target = ''] = text.split(' ');
  const rule = canParse(() => parseRule(source, target))(text) ? parseRule(source, target) : null;
  return rule !== null && ruleText(rule) === text ? rule : null;
}

/** For people: `web -> db tcp/5432`. */
export const showRule = ({ from, to, ports }: AllowRule): string =>
  `${from} -> ${to}${ports === null ? '' : ` ${ports.protocol.toLowerCase()}/${rangeOf(ports)}`}`;
