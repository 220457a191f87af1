/**
 * Parses peer addresses in the form `host[:port]`. An IPv6 address needs brackets only if a port
 * follows. Source: spec/weave-net-2/wire-protocol.md 8.1.
 */

import { parseUnicastIpOrNull } from './cidr-validation.ts';
import { RequestError } from './errors.ts';
import {
  type Ip,
  isIpv6,
  isLinkLocal,
  isPrivateAddress,
  joinHostPort,
  parseIpOrNull,
} from './ip.ts';
import { parseOrNull } from './untrusted-text.ts';

/** A peer address to connect to. Its host name has not been resolved yet. */
export interface ParsedPeerAddress {
  /**
   * The address as the user entered it, with IPv6 addresses normalised to `2001:db8::7` or
   * `[2001:db8::7]:6783`. This string identifies the connection target, for example in `weave
   * forget`.
   */
  readonly text: string;
  /** The host name or IP address, without brackets. */
  readonly host: string;
  /** The IP address, or null if `host` is a host name. */
  readonly ip: Ip | null;
  /** The port number or service name, or null to use the local mesh port. */
  readonly port: string | null;
}

const TARGET = /^(?:\[([^[\]]+)\]|([^:[\]]+))(?::([A-Za-z0-9]+))?$/;
const MAX_TARGET_TEXT = 512;
const UNSPECIFIED = ['0.0.0.0', '::'];
/**
 * Matches an ambiguous IPv6 address such as `2001:db8::7:6783`. The last group has four decimal
 * digits, so the user probably meant it as a port and forgot the brackets.
 */
const WITH_PORT = /^(.*::.*[^:]):(\d{4})$/;
/** Matches a link-local address with a zone, which is meaningful only on this host. */
const ZONED = /^\[?fe[89ab][0-9a-f]:[^%]*%/i;

/**
 * Parses a peer address without resolving its host name.
 * @throws {RequestError} `target-invalid`, with a message that describes the expected format.
 */
export function parseTargetAddress(text: string): ParsedPeerAddress {
  const fail = (message: string): RequestError => new RequestError('target-invalid', message);
  const shown = text.slice(0, MAX_TARGET_TEXT);
  const alone = text.includes(':') ? parseIpOrNull(text) : null;
  const match = alone === null && text.length <= MAX_TARGET_TEXT ? TARGET.exec(text) : null;
  const [, bracketed, plain, port = null] = match ?? [];
  const host = (bracketed ?? plain ?? '').trim();
  const ip = alone ?? parseIpOrNull(host);
  if (ZONED.test(text) || (ip !== null && isIpv6(ip) && isLinkLocal({ address: ip }))) {
    throw fail(
      `invalid peer address "${shown}": link-local addresses are not supported; use another address of the peer`,
    );
  }
  const [, before, after] = (alone !== null && WITH_PORT.exec(text)) || [];
  if (before !== undefined)
    throw fail(
      `ambiguous peer address "${shown}": use [${before}]:${after} if ${after} is a port, or [${text}] if it is part of the IPv6 address`,
    );
  const outOfRange = port !== null && /^\d+$/.test(port) && Number(port) > 65535;
  if (ip !== null && (parseUnicastIpOrNull(ip) === null || UNSPECIFIED.includes(ip))) {
    throw fail(`invalid peer address "${shown}": it is not a unicast address`);
  }
  // Brackets are allowed only around IPv6 addresses.
  const isValid =
    bracketed === undefined ? ip !== null || isName(host) : host.includes(':') && ip !== null;
  if (!isValid || outOfRange) throw fail(`invalid peer name "${shown}", should be host[:port]`);
  // As in Weave Net 2, treat port 0 as if no port had been specified.
  const realPort = port !== null && /^0+$/.test(port) ? null : port;
  if (ip === null || !isIpv6(ip)) return { text, host: ip ?? host, ip, port: realPort };
  const normalised = realPort === null ? formatTargetHost(ip) : `[${ip}]:${realPort}`;
  return { text: normalised, host: ip, ip, port: realPort };
}

/** Formats a host as a peer address without a port, in brackets if it would be ambiguous. */
export const formatTargetHost = (host: string): string =>
  WITH_PORT.test(host) ? `[${host}]` : host;

/** Formats a host or peer address as a command expects it. */
export const formatTargetArgument = (target: string): string =>
  target.startsWith('[') ? target : formatTargetHost(target);

/**
 * Normalises a peer address so that it can be used to look up a connection target. Invalid input is
 * returned unchanged.
 */
export function normalizeTargetAddress(text: string): string {
  return parseOrNull(parseTargetAddress, text)?.text ?? text;
}

/**
 * Returns whether a string is a host name. Strings such as `192.0.2.300`, `a,b` and `192.0.2.1/24`
 * are rejected.
 */
const isName = (text: string): boolean =>
  // As a constant, the Unicode pattern would cost every command a millisecond at startup.
  !/^[\d.]+$/.test(text) && /^[\p{L}\p{N}\p{M}_][\p{L}\p{N}\p{M}._-]*$/u.test(text);

/**
 * Returns the host name or IP address from a peer address of the form `host[:port]`, without
 * brackets. Invalid input is returned unchanged.
 */
export function parseTargetHost(text: string): string {
  return parseOrNull(parseTargetAddress, text)?.host ?? text;
}

/**
 * Returns the port from a peer address of the form `host[:port]`, or null if the address is
 * invalid or has no numeric port.
 */
export function parseTargetPort(text: string): number | null {
  return Number(parseOrNull(parseTargetAddress, text)?.port) || null;
}

/**
 * Returns a target's numeric port, or `fallback` if it has none.
 * @throws {RequestError} `target-invalid` if the port is a service name.
 */
export function getTargetPortOrDefault(
  { text, port }: ParsedPeerAddress,
  fallback: number,
): number {
  if (port === null || /^\d+$/.test(port)) return Number(port ?? fallback);
  throw new RequestError(
    'target-invalid',
    `invalid peer address "${text}": the port must be a number`,
  );
}

/** Returns the target address with its port replaced. */
export function replaceTargetPort(text: string, port: number): string {
  return joinHostPort(parseTargetAddress(text).host, port);
}

/** Returns whether a target is a private or loopback address, which differs from site to site. */
export function isPrivateTarget(text: string): boolean {
  const ip = parseIpOrNull(parseTargetHost(text));
  return ip !== null && (isPrivateAddress(ip) || ip.startsWith('127.'));
}
