/** Loads the membership code for the checker, either unchanged or with a planted bug. */

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { transformSync } from 'esbuild';
import { MembershipExchange } from '../../../mesh/members/membership-exchange.ts';
import { NetworkMembership } from '../../../mesh/members/network-membership.ts';

export interface MembershipCode {
  readonly NetworkMembership: typeof NetworkMembership;
  readonly MembershipExchange: typeof MembershipExchange;
}

/** Replaces text that occurs exactly once in a module of mesh/members/. */
export type CodePatch = readonly [
  module: 'trust-store' | 'network-membership' | 'membership-exchange',
  before: string,
  after: string,
];

export const REAL_MEMBERSHIP_CODE: MembershipCode = { NetworkMembership, MembershipExchange };

const DIRECTORY = new URL('../../../mesh/members/', import.meta.url);

/** Imports a patched copy of the modules. It fails if a patch no longer applies. */
export async function loadPatchedCode(patches: readonly CodePatch[]): Promise<MembershipCode> {
  const toUrl = (module: CodePatch[0]): string => {
    // Collapse indented line breaks, so that patches do not depend on the formatter.
    let source = readFileSync(new URL(`${module}.ts`, DIRECTORY), 'utf8')
      .replace(/^\s*\/\/.*$/gm, '')
      .replace(/\n\s+/g, ' ');
    for (const [, before, after] of patches.filter(([name]) => name === module)) {
      const parts = source.split(before);
      assert.equal(parts.length, 2, `${module}.ts must contain this text once: ${before}`);
      source = parts.join(after);
    }
    source = source.replace(/ from '(\.[^']+)';/g, (_, path: string) => {
      const url = path === './trust-store.ts' ? toUrl('trust-store') : new URL(path, DIRECTORY);
      return ` from '${url}';`;
    });
    const { code } = transformSync(source, { loader: 'ts' });
    return `data:text/javascript;base64,${Buffer.from(code).toString('base64')}`;
  };
  return {
    ...(await import(toUrl('network-membership'))),
    ...(await import(toUrl('membership-exchange'))),
  };
}
