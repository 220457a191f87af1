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
export type CodePatch = readonly [module: string, before: string, after: string];

export const REAL_MEMBERSHIP_CODE: MembershipCode = { NetworkMembership, MembershipExchange };

const DIRECTORY = new URL('../../../mesh/members/', import.meta.url);

/**
 * Imports a copy of the patched modules, and of those that import them. It fails if a patch no
 * longer applies.
 */
export async function loadPatchedCode(patches: readonly CodePatch[]): Promise<MembershipCode> {
  const unused = new Set(patches);
  const urls = new Map<string, string>();
  const toUrl = (path: string): string => {
    const file = new URL(path, DIRECTORY);
    if (!path.startsWith('./')) return file.href;
    return urls.getOrInsertComputed(path, () => {
      // Collapse indented line breaks, so that patches do not depend on the formatter.
      let source = readFileSync(file, 'utf8')
        .replace(/^\s*\/\/.*$/gm, '')
        .replace(/\n\s+/g, ' ');
      const own = patches.filter(([module]) => path === `./${module}.ts`);
      for (const patch of own) {
        const [, before, after] = patch;
        const parts = source.split(before);
        assert.equal(parts.length, 2, `${path} must contain this text once: ${before}`);
        source = parts.join(after);
        unused.delete(patch);
      }
      const code = transformSync(source, { loader: 'ts' }).code.replace(
        / from "(\.[^"]+)";/g,
        (_, imported: string) => ` from "${toUrl(imported)}";`,
      );
      if (own.length === 0 && !code.includes(' from "data:')) return file.href;
      return `data:text/javascript;base64,${Buffer.from(code).toString('base64')}`;
    });
  };
  const code = {
    ...(await import(toUrl('./network-membership.ts'))),
    ...(await import(toUrl('./membership-exchange.ts'))),
  };
  assert.deepEqual([...unused], []);
  return code;
}
