/**
 * Builds the real Debian packages, and checks them as a Debian maintainer would.
 *
 * @tools aegis binutils cross-compiler lintian
 */

import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { arch } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { buildPackages } from '../../support/lab/packages.ts';
import { requireTool } from '../../support/requirements.ts';
import { run, runOk } from '../../support/shell.ts';

const SLOW = { timeoutMs: 300_000 };
/** Tests build without compression, which takes longer than the rest of the build. */
const UNCOMPRESSED = 'uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball';

for (const [architecture, triplet] of [
  ['x64', 'x86_64-linux-gnu'],
  ['arm64', 'aarch64-linux-gnu'],
] as const) {
  test(`the ${architecture} Debian package passes lintian and declares its library dependencies`, async (t) => {
    const strip = architecture === arch() ? 'strip' : `${triplet}-strip`;
    if (!['lintian', 'dpkg-deb', strip].every((tool) => requireTool(t, tool))) return;
    const { packages: out } = await buildPackages(t, architecture);
    const packageFile = (extension: string): string | undefined =>
      readdirSync(out)
        .map((name) => join(out, name))
        .find((path) => path.endsWith(extension));
    const deb = packageFile('.deb') ?? '';

    const lintian = await run(['lintian', '--suppress-tags', UNCOMPRESSED, deb], SLOW);
    assert.equal(lintian.code, 0, lintian.stdout + lintian.stderr);
    // Warnings change between releases of lintian, so they are shown but do not fail the test.
    if (lintian.stdout !== '') t.diagnostic(lintian.stdout);

    // Node requires glibc 2.28. Requiring a later version would exclude RHEL 8.
    const depends = await runOk(['dpkg-deb', '--field', deb, 'Depends']);
    assert.equal(
      depends.replace(/(?<!libc6) \(>= [\d.]+\)/g, ' (…)'),
      'libatomic1 (…), libc6 (>= 2.28), libgcc-s1 (…), libstdc++6 (…), iproute2, nftables\n',
    );
    const rpm = packageFile('.rpm');
    if (rpm !== undefined) {
      const requirements = await runOk(['rpm', '-qp', '--requires', rpm]);
      assert.match(requirements, /^libc\.so\.6\(GLIBC_2\.28\)\(64bit\)$/m);
    }

    // lintian recognises only ELF files, so check for macOS and Windows binaries by name.
    const contents = await runOk(['dpkg-deb', '--contents', deb]);
    assert.deepEqual(contents.match(/[^/]+\/[^/\n]+\.(node|bare|dll|dylib)$/gm)?.sort(), [
      `linux-${architecture}/sodium-native.node`,
      `linux_${architecture}/koffi.node`,
    ]);
  });
}
