/** Schemas for the values that several stored files contain. */
import * as z from 'zod';
import { type Ip, parseIpOrNull } from './ip.ts';
import type { PeerName } from './peer-name.ts';

export const peerName = z
  .int()
  .min(0)
  .transform((name) => name as PeerName);

export const ip = z.string().transform((text, context) => {
  const address = parseIpOrNull(text);
  if (address === null) context.addIssue('expected an IP address');
  return address as Ip;
});
