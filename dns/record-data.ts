/**
 * Parses DNS record data into a normalised string form, so that equal records compare equal.
 *
 *   A      10.32.0.5
 *   AAAA   fd00::5                     RFC 5952
 *   CNAME  web.weave.local.
 *   SRV    10 60 8080 web.weave.local. priority, weight, port, target (RFC 2782)
 */

import { parseHostName, toFullyQualifiedName } from '../lib/core/domain-name.ts';
import { DecodeError } from '../lib/core/errors.ts';
import { ipv6Bytes, parseIp } from '../lib/core/ip.ts';
import { truncateForErrorMessage } from '../lib/core/untrusted-text.ts';

export const DNS_RECORD_TYPES = ['A', 'AAAA', 'CNAME', 'SRV'] as const;
export type DnsRecordType = (typeof DNS_RECORD_TYPES)[number];

export interface DnsRecordData {
  readonly type: DnsRecordType;
  readonly data: string;
}

export interface SrvData {
  readonly priority: number;
  readonly weight: number;
  readonly port: number;
  readonly target: string;
}

/**
 * Parses an IP address into an A or AAAA record.
 * @throws {DecodeError} `ip-invalid` if the text is not an IP address.
 */
export function parseAddressRecord(text: string): DnsRecordData {
  if (text.includes(':')) return { type: 'AAAA', data: parseIpv6(text) };
  return { type: 'A', data: parseIp(text) };
}

/**
 * Returns the canonical form of an IPv6 address. It uses the URL parser, because code in this
 * directory is sans-IO and must not import `node:net`.
 * @throws {DecodeError} `ip-invalid` if the address is malformed or has a zone ID, which other
 *   hosts could not use.
 */
function parseIpv6(text: string): string {
  const invalid = (): DecodeError =>
    new DecodeError('ip-invalid', `invalid IPv6 address "${truncateForErrorMessage(text)}"`);
  if (!/^[0-9A-Fa-f:.]{2,45}$/.test(text)) throw invalid();
  try {
    return new URL(`http://[${text}]`).hostname.slice(1, -1);
  } catch {
    throw invalid();
  }
}

/**
 * Parses and normalises the data of a record of the given type.
 * @throws {DecodeError} `record-type-invalid`, `record-data-invalid`, `ip-invalid` or
 *   `name-invalid`.
 */
export function parseDnsRecordData(type: string, text: string): DnsRecordData {
  switch (type) {
    case 'A':
    case 'AAAA': {
      const record = parseAddressRecord(text);
      if (record.type === type) return record;
      throw new DecodeError(
        'record-data-invalid',
        `${text} is not a valid address for an ${type} record`,
      );
    }
    case 'CNAME':
      return { type, data: parseHostName(text) };
    case 'SRV':
      return { type, data: formatSrv(parseSrv(text)) };
    default:
      throw new DecodeError(
        'record-type-invalid',
        `unsupported DNS record type "${type.slice(0, 20)}": expected one of ${DNS_RECORD_TYPES.join(', ')}`,
      );
  }
}

/**
 * Parses SRV data in the form `PRIORITY WEIGHT PORT TARGET`.
 * @throws {DecodeError} `record-data-invalid` or `name-invalid`.
 */
export function parseSrv(text: string): SrvData {
  const match = /^(\d{1,5}) (\d{1,5}) (\d{1,5}) (\S+)$/.exec(text);
  const [priority = -1, weight = -1, port = -1] = (match?.slice(1, 4) ?? []).map(Number);
  if (match === null || Math.max(priority, weight, port) > 0xffff) {
    throw new DecodeError(
      'record-data-invalid',
      `invalid SRV record data "${truncateForErrorMessage(text)}": expected PRIORITY WEIGHT PORT TARGET, where each number is at most 65535`,
    );
  }
  return { priority, weight, port, target: parseHostName(match[4] as string) };
}

function formatSrv({ priority, weight, port, target }: SrvData): string {
  return `${priority} ${weight} ${port} ${toFullyQualifiedName(target)}`;
}

/**
 * Returns the lower-case reverse lookup name of an IP address (RFC 1035 3.5, RFC 3596 2.5).
 */
export function toReverseLookupName(address: string): string {
  if (!address.includes(':')) return `${address.split('.').reverse().join('.')}.in-addr.arpa.`;
  const nibbles = (ipv6Bytes(address) as Uint8Array).toHex();
  return `${[...nibbles].reverse().join('.')}.ip6.arpa.`;
}
