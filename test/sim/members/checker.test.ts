/**
 * Runs random membership histories against the real code (see world/membership-history.ts). It then
 * plants bugs in a copy of the compiled code, one at a time, to show that the checker finds them.
 *
 * @suite release
 */
import assert, { AssertionError } from 'node:assert/strict';
import { test } from 'node:test';
import { searchSize } from '../../support/thoroughness.ts';
import { type CodePatch, loadPatchedCode, REAL_MEMBERSHIP_CODE } from '../world/membership-code.ts';
import { MembershipHistory } from '../world/membership-history.ts';
import { forSeeds, SeededRandom } from '../world/seeded-random.ts';

/** The number of histories after which a planted bug counts as missed. */
const MAX_SEARCH = 1_000;

interface PlantedBug {
  readonly patches: readonly CodePatch[];
  /** The violation that the checker must report. */
  readonly violation: RegExp;
  /** The seed at which the search starts. It only saves time, for bugs that few histories show. */
  readonly firstSeed?: number;
  readonly hasEphemeralHosts?: boolean;
}

/** Makes hosts discard records and forget expired keys after two expiries, instead of dozens. */
const HASTY_DISCARDING: readonly CodePatch[] = [
  ['choose-void-ranges', 'KEPT_EXPIRIES = 32', 'KEPT_EXPIRIES = 1'],
  ['trust-store', 'MAX_EXPIRED_KEYS = 1_000', 'MAX_EXPIRED_KEYS = 1'],
];

const BUGS: Readonly<Record<string, PlantedBug>> = {
  'a former CA key still signs': {
    violation: /no admin approved/,
    patches: [
      [
        'trust-store',
        'record.caKey !== this.#caKey || this.#records.has(record.id)',
        '(record.caKey !== this.#caKey && !this.#retiredCaKeys.has(record.caKey)) || this.#records.has(record.id)',
      ],
      [
        'trust-store',
        '!this.isAuthentic(record)',
        '!isTrustRecordSignedBy(Uint8Array.fromHex(record.caKey), record, this.#isSigned)',
      ],
    ],
  },
  'links are not verified': {
    violation: /without a signed link/,
    patches: [
      ['trust-store', 'if (isCaKeyLinkValid(link, this.#isSigned)) reached', 'if (true) reached'],
    ],
  },
  'a former password is accepted again': {
    violation: /returned to a former CA key/,
    patches: [['trust-store', 'if (this.#retiredCaKeys.has(caKey)) return false;', '']],
  },
  'a link may lead back to a former key': {
    firstSeed: 82,
    violation: /returned to a former CA key/,
    patches: [['trust-store', ' && !this.#retiredCaKeys.has(caKey)', '']],
  },
  'a rotation clears the denylist': {
    violation: /revoked key (came back|was admitted)/,
    patches: [
      ['trust-store', 'this.#records.clear();', 'this.#records.clear(); this.#denylist.clear();'],
    ],
  },
  'a snapshot includes the denylist': {
    firstSeed: 98,
    violation: /no admin approved/,
    patches: [
      [
        'build-snapshot',
        '...members.revocations(),',
        "...[...members.store.denylist].map((keyId) => factory.revoke({ name: 1, keyId }, 'removed')),",
      ],
    ],
  },
  'a snapshot includes hidden keys': {
    firstSeed: 37,
    violation: /no admin approved/,
    patches: [['build-snapshot', 'kept.push(chosen);', 'kept.push(...keys);']],
  },
  'a rotation forgets the void serials': {
    hasEphemeralHosts: true,
    firstSeed: 17,
    violation: /expired key came back/,
    patches: [
      ...HASTY_DISCARDING,
      ['trust-store', 'this.#deniedSerials.has(entry.ephemeral?.serial)', 'false'],
    ],
  },
  'sessions span two CA keys': {
    violation: /different CA keys/,
    patches: [['membership-exchange', 'hello.caKey === members.caKey', 'true']],
  },
  'tokens survive a removal': {
    violation: /revoked token came back/,
    patches: [['trust-store', 'this.#revokedTokens.add(entry.tokenId)', '']],
  },
  'a returning host gets no snapshot': {
    violation: /did not (catch up|converge)/,
    patches: [
      ['membership-exchange', 'this.#sendCatchUp(peer, true)', 'this.#sendCatchUp(peer, false)'],
    ],
  },
};

test('membership keeps its invariants, converges and is recoverable under random sequences of operations', (t) => {
  const counts = new Map<string, number>();
  const count = (event: string): void => void counts.set(event, (counts.get(event) ?? 0) + 1);
  forSeeds(1, searchSize(120, 1_000), (random) => {
    new MembershipHistory(REAL_MEMBERSHIP_CODE, random, count).run();
  });
  for (const [event, total] of [...counts].sort()) t.diagnostic(`${event}: ${total}`);
});

test('membership keeps its invariants while ephemeral hosts expire and their records are discarded', async () => {
  const code = await loadPatchedCode(HASTY_DISCARDING);
  let voidRecords = 0;
  const count = (event: string): void => {
    if (event === 'void records') voidRecords++;
  };
  forSeeds(1, searchSize(30, 1_000), (random) => {
    new MembershipHistory(code, random, count, true).run();
  });
  assert.ok(voidRecords > 30, `only ${voidRecords} void records were signed`);
});

for (const [title, bug] of Object.entries(BUGS)) {
  const { patches, violation, firstSeed = 1, hasEphemeralHosts } = bug;
  test(`the membership invariant checker finds the injected bug "${title}"`, async (t) => {
    const code = await loadPatchedCode(patches);
    for (let seed = firstSeed; seed < firstSeed + MAX_SEARCH; seed++) {
      try {
        new MembershipHistory(code, new SeededRandom(seed), () => {}, hasEphemeralHosts).run();
      } catch (error) {
        if (!(error instanceof AssertionError)) throw error;
        // A bug can violate other invariants too, so the search continues in that case.
        if (violation.test(error.message)) return t.diagnostic(`seed ${seed}: ${error.message}`);
      }
    }
    assert.fail(`the bug was not found in ${MAX_SEARCH} histories`);
  });
}
