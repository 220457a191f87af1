/**
 * Addresses of other routers as users write them: `host[:port]`, where an IPv6 address needs
 * brackets only before a port. Source: docs/reference/wire-protocol.md 8.1.
 */
import { RequestError } from './errors.js';
import { toMachineIp } from './host-cidr.js';
import { formatEndpoint, type Ip, isIpv6, isLinkLocal, toIp } from './ip.js';

/** A target whose host name has not been resolved yet. */
export interface TargetText {
  /**
   * As the user wrote it, but IPv6 addresses in one form: `2001:db8::7` or `[2001:db8::7]:6783`. The
   * key of the direct-peer table and of `forget`.
   */
  readonly text: string;
  /** Host name or IP address, without brackets. */
  readonly host: string;
  /** null: the host is a name. */
  readonly ip: Ip | null;
  /** Digits or a service name; null: use our own port number. */
  readonly port: string | null;
}

const TARGET = /^(?:\[([^[\]]+)\]|([^:[\]]+))(?::([A-Za-z0-9]+))?$/;
const HOST_NAME = /^[\p{L}\p{N}\p{M}_][\p{L}\p{N}\p{M}._-]*$/u;
const MAX_TARGET_TEXT = 512;
const UNSPECIFIED = ['0.0.0.0', '::'];
/** `2001:db8::7:6783` is an address, but who writes that means another one, and a port. */
const WITH_PORT = /^(.*::.*[^:]):(\d{4})$/;
/** Only the kernel of this host knows its zone. */
const ZONED = /^\[?fe[89ab][0-9a-f]:[^%]*%/i;

/**
 * Splits the text into its parts, without resolving the host name.
 * @throws {RequestError} `target-invalid`; the message names the expected form.
 */
export function parseTargetAddress(text: string): TargetText {
  const fail = (what: string): RequestError =>
    new RequestError(
      'target-invalid',
      `invalid peer name "${text.slice(0, MAX_TARGET_TEXT)}"${what}`,
    );
  const alone = text.includes(':') ? toIp(text) : null;
  const match = alone === null && text.length <= MAX_TARGET_TEXT ? TARGET.exec(text) : null;
  const [, bracketed, plain, port = null] = match ?? [];
  const host = (bracketed ?? plain ?? '').trim();
  const ip = alone ?? toIp(host);
  if (ZONED.test(text) || (ip !== null && isIpv6(ip) && isLinkLocal({ address: ip }))) {
    throw fail(': link-local addresses are valid on one link only; give another one of that host');
  }
  const [, before, after] = (alone !== null && WITH_PORT.exec(text)) || [];
  if (before !== undefined)
    throw fail(`: write [${before}]:${after}, or [${text}] for that address`);
  const outOfRange = port !== null && /^\d+$/.test(port) && Number(port) > 65535;
  if (ip !== null && (toMachineIp(ip) === null || UNSPECIFIED.includes(ip))) {
    throw fail(': no host can have this address');
  }
  // Brackets are for IPv6.
  const isValid =
    bracketed === undefined ? ip !== null || isName(host) : host.includes(':') && ip !== null;
  if (!isValid || outOfRange) throw fail(', should be host[:port]');
  // Port 0 means "no port", as in the original.
  const realPort = port !== null && /^0+$/.test(port) ? null : port;
  if (ip === null || !isIpv6(ip)) return { text, host: ip ?? host, ip, port: realPort };
  return { text: realPort === null ? ip : `[${ip}]:${realPort}`, host: ip, ip, port: realPort };
}

/** The key of a target that a user names again; what is no target stays as it is. */
export function targetKey(text: string): string {
  try {
    return parseTargetAddress(text).text;
  } catch {
    return text;
  }
}

/** 192.0.2.300, a,b and 192.0.2.1/24 are none. */
const isName = (text: string): boolean => !/^[\d.]+$/.test(text) && HOST_NAME.test(text);

/** Host name or IP address, without port and brackets. */
export function hostOf(text: string): string {
  try {
    return parseTargetAddress(text).host;
  } catch {
    return text;
  }
}

/** @returns null: none, or no number. */
export function portOf(text: string): number | null {
  const [, port] = /:(\d+)$/.exec(toIp(text) === null ? text : '') ?? [];
  return port === undefined ? null : Number(port);
}

/** For commands that call a host themselves. @throws {RequestError} for the name of a service */
export function portNumber({ text, port }: TargetText, fallback: number): number {
  if (port === null || /^\d+$/.test(port)) return Number(port ?? fallback);
  throw new RequestError(
    'target-invalid',
    `invalid peer name "${text}": give the port as a number`,
  );
}

/** @param port numeric */
export function withPort(text: string, port: number): string {
  const { ip, host } = parseTargetAddress(text);
  return ip === null ? `${host}:${port}` : formatEndpoint({ ip, port });
}
