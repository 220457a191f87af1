/** Schemas for the values that several stored files contain, and the decoding of peers' JSON. */
import * as z from 'zod';
import { decodeUtf8 } from './bytes.ts';
import { DecodeError } from './errors.ts';
import { type Ip, parseIpOrNull } from './ip.ts';
import type { PeerName } from './peer-name.ts';
import { parseJsonOrNull } from './untrusted-text.ts';

export const peerName = z
  .int()
  .min(0)
  .transform((name) => name as PeerName);

export const ip = z.string().transform((text, context) => {
  const address = parseIpOrNull(text);
  if (address === null) context.addIssue('expected an IP address');
  return address as Ip;
});

/** @throws {DecodeError} With this code and message, unless the bytes are JSON of the schema. */
export function decodeJson<T>(
  schema: z.ZodType<T>,
  bytes: Uint8Array,
  code: string,
  message = 'malformed message',
): T {
  const result = schema.safeParse(parseJsonOrNull(decodeUtf8(bytes)));
  if (!result.success) throw new DecodeError(code, message);
  return result.data;
}
