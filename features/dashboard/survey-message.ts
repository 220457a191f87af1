/** The survey's messages, which hold codes and words only. Source: spec/protocol.md 6.7. */
import * as z from 'zod';
import { MAX_CLAIMED } from '../../lib/api/host-survey.ts';
import { decodeUtf8, encodeUtf8 } from '../../lib/core/bytes.ts';
import { DecodeError } from '../../lib/core/errors.ts';
import { parseJsonOrNull, toSafeWord } from '../../lib/core/untrusted-text.ts';

/** This is more than the largest valid answer. */
const MAX_MESSAGE_BYTES = 1 << 20;
const MAX_ADDRESSES = 16;

const word = z.string().transform((text) => toSafeWord(text));
const count = z.number().nonnegative();
const counts = { bytesSent: count, bytesReceived: count };
const port = z.int().min(1).max(65_535);

const claims = z.object({
  atMs: z.number(),
  traffic: z.object(counts),
  problems: z
    .array(
      z.object({
        code: word,
        severity: z.enum(['warning', 'fault']),
        subject: word,
        peer: word.optional(),
      }),
    )
    .max(MAX_CLAIMED.problems),
  links: z
    .array(z.object({ peer: word, isEncrypted: z.boolean(), isOverTcp: z.boolean(), ...counts }))
    .max(MAX_CLAIMED.links),
  denied: z
    .array(
      z.object({ from: word, to: word, service: word, isSpoofed: z.boolean(), packets: count }),
    )
    .max(MAX_CLAIMED.denied),
  meshPort: z.int(),
  ports: z
    .array(z.object({ container: word, protocol: z.enum(['tcp', 'udp']), first: port, last: port }))
    .max(MAX_CLAIMED.ports),
  /** Absent if the asker already has the list with the answer's digest. */
  workloads: z
    .array(
      z.object({
        id: word,
        name: word,
        addresses: z
          .array(z.union([z.ipv4(), z.ipv6()]))
          .transform((all) => all.slice(0, MAX_ADDRESSES)),
        isOff: z.boolean(),
      }),
    )
    .max(MAX_CLAIMED.workloads)
    .optional(),
});

const message = z.object({ id: z.int(), digest: word, claims: claims.optional() });

/** A message without `claims` is a question. `digest` identifies a list of workloads. */
export type SurveyMessage = z.output<typeof message>;

export const encodeSurveyMessage = (value: { id: number; digest: string; claims?: object }) =>
  encodeUtf8(JSON.stringify(value));

/** @throws {DecodeError} If the payload is neither a question nor an answer. */
export function decodeSurveyMessage(payload: Uint8Array): SurveyMessage {
  const json = payload.length > MAX_MESSAGE_BYTES ? null : parseJsonOrNull(decodeUtf8(payload));
  const { data } = message.safeParse(json);
  if (data === undefined) throw new DecodeError('survey-message', 'malformed message');
  return data;
}
