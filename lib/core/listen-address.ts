/** Parses the listen addresses in options such as `--http-addr`. */
import { parseUnicastIpOrNull } from './cidr-validation.ts';
import { isLoopbackIp } from './ip.ts';

/** Maximum path length in `sockaddr_un`, excluding the terminating NUL. */
const MAX_SOCKET_PATH_BYTES = 107;

/** The address to which a listener binds. A null `host` means all addresses. */
export type ListenAddress =
  | { readonly kind: 'tcp'; readonly host: string | null; readonly port: number }
  | { readonly kind: 'unix'; readonly path: string };

/** Returns a readable explanation for a bind error code such as EADDRINUSE. */
export function describeBindError(code: string): string {
  const causes: Readonly<Record<string, string>> = {
    EADDRINUSE: 'another program uses this address',
    EADDRNOTAVAIL: 'this host has no such address',
    EACCES: 'permission denied',
  };
  return causes[code] ?? code;
}

/** Returns whether the address is a TCP loopback address. */
export function isLoopback(address: ListenAddress | null): boolean {
  if (address?.kind !== 'tcp' || address.host === null) return false;
  const ip = parseUnicastIpOrNull(address.host);
  if (ip === null) return address.host.toLowerCase() === 'localhost';
  return isLoopbackIp(ip);
}

/**
 * Parses `host:port`, `:port`, `[v6]:port` or `/path`. Returns null for an empty string, which
 * disables the listener, and undefined for invalid input.
 */
export function parseListenAddress(value: string): ListenAddress | null | undefined {
  if (value === '') return null;
  if (value.startsWith('/')) {
    return isSocketPath(value) ? { kind: 'unix', path: value } : undefined;
  }
  const match = /^(?:\[([0-9a-fA-F:.]+)\]|([A-Za-z0-9.-]*)):(\d{1,5})$/.exec(value);
  if (match === null) return undefined;
  const port = Number(match[3]);
  const host = match[1] ?? match[2] ?? '';
  const isAddress = match[1] !== undefined || /^[\d.]+$/.test(host);
  if (port > 65535 || (isAddress && parseUnicastIpOrNull(host) === null)) return undefined;
  return { kind: 'tcp', host: host === '' ? null : host, port };
}

export const isSocketPath = (path: string): boolean =>
  path.startsWith('/') && Buffer.byteLength(path) <= MAX_SOCKET_PATH_BYTES;
