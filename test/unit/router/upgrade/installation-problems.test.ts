/** Tests which installations are reported. boot/package.test.ts runs the fixes under systemd. */
import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { test } from 'node:test';
import { readServiceUnit, type ServiceUnit } from '../../../../lib/api/io/service-unit.ts';
import {
  assessInstallation,
  type InstallationFacts,
} from '../../../../router/upgrade/installation-problems.ts';

const unit = (state: ServiceUnit['state']): ServiceUnit => ({
  state,
  path: '/unit',
  overridesPackage: false,
});
const SERVICE: InstallationFacts = {
  runningVersion: '3.0.0',
  installedVersion: '3.0.0',
  isReplacing: false,
  unit: unit('enabled'),
  isService: true,
  hasUnit: true,
  isPackaged: true,
  checkSettings: () => ({ errors: null, hasUnsavedSettings: false }),
};
const CLONE = { isService: false, hasUnit: false, isPackaged: false };
const NEWER = { installedVersion: '3.0.1' };
const UNSAVED = { checkSettings: () => ({ errors: null, hasUnsavedSettings: true }) };

const CASES: Readonly<Record<string, readonly [Partial<InstallationFacts>, string]>> = {
  'an enabled service': [{}, ''],
  'a container': [{ ...CLONE, unit: null }, ''],
  'a clone without a package': [{ ...CLONE, unit: unit('missing') }, 'warning not-at-boot: null'],
  'a packaged router that was started by hand, with the service disabled': [
    { isService: false, hasUnit: false, unit: unit('disabled') },
    'warning not-at-boot: null',
  ],
  "a router that Weave Net 2's unit starts": [{ ...CLONE, unit: unit('foreign') }, ''],
  "a router in the user's own unit": [{ isService: false, unit: unit('disabled') }, ''],
  'an upgrade in progress': [{ ...NEWER, isReplacing: true }, ''],
  'a package that is being unpacked': [{ installedVersion: null }, ''],
  'a failed upgrade': [NEWER, 'fault upgrade-failed: systemctl reload weave'],
  'a rebuilt clone': [
    { ...CLONE, ...NEWER, unit: null },
    'warning version-differs: weave launch --take-over',
  ],
  'a rebuilt clone whose options a launch would lose': [
    { ...CLONE, ...NEWER, ...UNSAVED, unit: null },
    'warning version-differs: null',
  ],
  'a disabled service': [{ unit: unit('disabled') }, 'warning not-at-boot: systemctl enable weave'],
  'a clone beside a package': [
    { ...CLONE, ...NEWER, unit: unit('masked') },
    'warning outside-service: systemctl unmask weave && systemctl enable --now weave, adoptable',
  ],
  'a clone whose options the service would lose': [
    { ...CLONE, ...UNSAVED },
    'warning outside-service: null',
  ],
  'invalid settings': [
    { checkSettings: () => ({ errors: 'bad', hasUnsavedSettings: false }) },
    'fault config-invalid: null',
  ],
};

for (const [name, [facts, expected]] of Object.entries(CASES)) {
  test(`${name} is ${expected === '' ? 'not a problem' : 'reported'}`, () => {
    const { report, problems } = assessInstallation({ ...SERVICE, ...facts });
    const found = problems.map(({ severity, code, fix }) => `${severity} ${code}: ${fix?.command}`);
    assert.equal([...found, ...(report.isAdoptable ? ['adoptable'] : [])].join(', '), expected);
  });
}

test('a router that no unit will start at boot always has a warning that says so', () => {
  for (const state of ['missing', 'masked', 'disabled'] as const) {
    for (const facts of [{}, CLONE, { ...CLONE, isPackaged: true }]) {
      if (state === 'missing' && !('isService' in facts)) continue;
      const { problems } = assessInstallation({ ...SERVICE, ...facts, unit: unit(state) });
      const found = problems.filter(({ message }) => message.includes('will not start at boot'));
      assert.deepEqual(
        found.map(({ severity }) => severity),
        ['warning'],
        state,
      );
    }
  }
});

test("the state of the unit is read from systemd's directories", (t) => {
  const root = mkdtempSync(join(tmpdir(), 'weave-unit-'));
  t.after(() => rmSync(root, { recursive: true }));
  const prepare = (path: string): string => {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    rmSync(join(root, path), { force: true });
    return join(root, path);
  };
  const describe = (): string => {
    const found = readServiceUnit(root);
    return `${found?.state}${found?.overridesPackage ? ' override' : ''}`;
  };
  const local = 'etc/systemd/system/weave.service';
  const packaged = prepare('usr/lib/systemd/system/weave.service');
  prepare(local);
  assert.equal(readServiceUnit(root), null);
  prepare('run/systemd/system/x');
  assert.equal(describe(), 'missing');
  writeFileSync(prepare('usr/lib/weave-net/weaver'), '');
  writeFileSync(packaged, 'ExecStart=/usr/lib/weave-net/weaver --take-over\n');
  assert.equal(describe(), 'disabled');
  symlinkSync(packaged, prepare('etc/systemd/system/custom.target.wants/weave.service'));
  assert.equal(describe(), 'enabled');
  writeFileSync(prepare(local), 'ExecStart=/usr/bin/env node /opt/w/dist/router/main.js\n');
  assert.equal(describe(), 'enabled override');
  writeFileSync(prepare(local), 'ExecStart=/usr/bin/docker attach weave\n');
  assert.equal(describe(), 'foreign');
  symlinkSync('/dev/null', prepare(local));
  assert.equal(describe(), 'masked');
});
