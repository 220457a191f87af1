/** Result types, errors and schemas that the Kubernetes object parsers share. */
import * as z from 'zod';
import { type Cidr, formatCidr, networkOf, parseCidr } from '../../../../lib/core/ip.ts';
import { parseOrNull, toSafeWord } from '../../../../lib/core/untrusted-text.ts';
import type { LabelRequirement, LabelSelector } from './cluster-objects.ts';

export type ObjectParseResult<T> =
  | {
      readonly ok: true;
      readonly value: T;
      /** Warnings about the fields of the object that were corrected or ignored. */
      readonly warnings: readonly string[];
    }
  | {
      readonly ok: false;
      readonly reason: string;
      readonly code: ObjectParseErrorCode;
    };

export type ObjectParseErrorCode =
  'object-malformed' | 'selector-invalid' | 'peer-invalid' | 'port-invalid' | 'block-invalid';

export class ObjectParseError extends Error {
  readonly code: ObjectParseErrorCode;

  constructor(code: ObjectParseErrorCode, message: string) {
    super(message);
    this.code = code;
  }
}

/**
 * Maximum length of any array in a Kubernetes object. Real objects stay well below this limit,
 * because the API server limits each object to 1.5 MB.
 */
const MAX_ITEMS = 100_000;

export const shortStringSchema = z.string().max(512);
const labelsSchema = z.record(shortStringSchema, shortStringSchema).nullish();
export const boundedListSchema = <T extends z.ZodType>(item: T) =>
  z.array(item).max(MAX_ITEMS).nullish();
export const metadataSchema = z.object({
  name: shortStringSchema,
  namespace: shortStringSchema.nullish(),
  uid: shortStringSchema.nullish(),
  labels: labelsSchema,
});
const requirementFields = {
  key: shortStringSchema,
  operator: shortStringSchema,
  values: boundedListSchema(shortStringSchema),
};

/** A label selector that keeps unknown fields, so that the caller can warn about them. */
export const selectorSchema = z.looseObject({
  matchLabels: labelsSchema,
  matchExpressions: boundedListSchema(z.looseObject(requirementFields)),
});

/** A label selector that rejects unknown fields, because they might narrow the selection. */
export const strictSelectorSchema = z.strictObject({
  matchLabels: labelsSchema,
  matchExpressions: boundedListSchema(z.strictObject(requirementFields)),
});

/** Adds a warning for each field of `object` that is not in `known`. */
export function warnAboutUnknownFields(
  path: string,
  object: object,
  known: readonly string[],
  warnings: string[],
): void {
  for (const field of Object.keys(object)) {
    if (known.includes(field)) continue;
    warnings.push(`the unknown field ${JSON.stringify(field.slice(0, 64))} in ${path} is ignored`);
  }
}

export function tryParseObject<T>(parse: (warnings: string[]) => T): ObjectParseResult<T> {
  const warnings: string[] = [];
  try {
    return { ok: true, value: parse(warnings), warnings };
  } catch (error) {
    const { code, text: reason } = describeParseError(error);
    return { ok: false, reason, code };
  }
}

/** Converts a parse error into a code and a message. Any other kind of error is rethrown. */
export function describeParseError(error: unknown): {
  readonly code: ObjectParseErrorCode;
  readonly text: string;
} {
  if (error instanceof ObjectParseError) return { code: error.code, text: error.message };
  if (!(error instanceof z.ZodError)) throw error;
  const issue = error.issues[0];
  const path = issue?.path.join('.') ?? '';
  const reason = `${path === '' ? '' : `${path}: `}${issue?.message ?? 'is malformed'}`;
  return { code: 'object-malformed', text: reason.slice(0, 300) };
}

export function parseIpBlockCidr(text: string, warnings: string[]): Cidr {
  const cidr = parseOrNull(parseCidr, text);
  if (cidr === null) {
    throw new ObjectParseError('block-invalid', `"${toSafeWord(text, 64)}" is not a valid CIDR`);
  }
  const network = networkOf(cidr);
  if (network.address !== cidr.address) {
    warnings.push(`"${text}" has host bits set; using ${formatCidr(network)}`);
  }
  return network;
}

export function validatePortNumber(value: number): number {
  if (Number.isInteger(value) && value >= 1 && value <= 65535) return value;
  throw new ObjectParseError('port-invalid', `${value} is not a valid port number`);
}

export function parseLabelSelector(raw: z.infer<typeof selectorSchema>): LabelSelector {
  const requirements: LabelRequirement[] = Object.entries(raw.matchLabels ?? {}).map(
    ([key, value]) => ({
      key,
      operator: 'In',
      values: [value],
    }),
  );
  for (const { key, operator, values } of raw.matchExpressions ?? []) {
    requirements.push({ key, ...expression(operator, values ?? []) });
  }
  const sorted = requirements.map((r) => ({ ...r, values: [...r.values].sort() }));
  const parts = sorted.map((r) => JSON.stringify([r.key, r.operator, ...r.values])).sort();
  return { requirements: sorted, key: parts.join(' ') };
}

function expression(operator: string, values: readonly string[]): Omit<LabelRequirement, 'key'> {
  switch (operator) {
    case 'In':
    case 'NotIn':
      if (values.length > 0) return { operator, values };
      throw new ObjectParseError(
        'selector-invalid',
        `the operator ${operator} requires at least one value`,
      );
    case 'Exists':
    case 'DoesNotExist':
      if (values.length === 0) return { operator, values: [] };
      throw new ObjectParseError(
        'selector-invalid',
        `the operator ${operator} does not take values`,
      );
    default:
      throw new ObjectParseError(
        'selector-invalid',
        `unknown selector operator "${toSafeWord(operator, 32)}"`,
      );
  }
}
