/**
 * Represents MAC addresses as 48-bit integers, which the data plane can use directly as map keys.
 */
import { DecodeError } from './errors.ts';
import { truncateForErrorMessage } from './untrusted-text.ts';

declare const macBrand: unique symbol;
/** A MAC address as an integer from 0 to 2^48−1, with the first octet most significant. */
export type Mac = number & { readonly [macBrand]: true };

export const BROADCAST_MAC = 0xff_ff_ff_ff_ff_ff as Mac;

/** Matches what `formatMac` returns. An IPIP or GRE link has an IP address in that place. */
export const MAC_ADDRESS = /^([\da-f]{2}:){5}[\da-f]{2}$/;

/** Formats a MAC address in lower case, as `aa:bb:cc:dd:ee:ff`. */
export function formatMac(mac: Mac): string {
  return (mac.toString(16).padStart(12, '0').match(/../g) as string[]).join(':');
}

/**
 * Parses a colon-separated MAC address.
 * @throws {DecodeError} `mac-invalid` if the string is malformed.
 */
export function parseMac(text: string): Mac {
  if (!/^[0-9a-fA-F]{2}(:[0-9a-fA-F]{2}){5}$/.test(text)) {
    throw new DecodeError('mac-invalid', `invalid MAC address "${truncateForErrorMessage(text)}"`);
  }
  return Number.parseInt(text.replaceAll(':', ''), 16) as Mac;
}

/** Returns whether a MAC address is a multicast or broadcast address. */
export function isMulticastOrBroadcastMac(mac: Mac): boolean {
  return (Math.floor(mac / 2 ** 40) & 1) === 1;
}
