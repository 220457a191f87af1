/** Tests how `weave launch` handles the systemd unit and the settings file that both use. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import {
  checkPathsAccessibleToService,
  stripLaunchSettings,
} from '../../../cli/io/launch-settings.ts';
import { isWeaveRouterUnit } from '../../../lib/api/host-resource-names.ts';
import { mergeSettingsIntoYaml } from '../../../router/options/save-settings.ts';
import { projectRoot } from '../../support/vectors.ts';

const setting = (option: string, value: string) => ({ option, value, field: `--${option}` });

test('weave reset removes only the settings written by weave launch', () => {
  const own = '# of the administrator\nmtu: 1400\n';
  const given = { settings: [setting('dns-ttl', '7')], peers: ['192.0.2.1'] };
  assert.equal(stripLaunchSettings(mergeSettingsIntoYaml(own, given)), own);
  assert.equal(stripLaunchSettings(mergeSettingsIntoYaml('', given)), null);
});

test('weave launch rejects files in home directories because the systemd service cannot read them', () => {
  for (const option of ['--password-file=/root/pw', '--tlscert=/home/me/cert.pem']) {
    assert.throws(() => checkPathsAccessibleToService([option]), /: --.* cannot read \/home/);
  }
  checkPathsAccessibleToService(['--password-file=/etc/weave/password', '--nickname=home']);
});

test('weave launch distinguishes the systemd unit of Weave Net 2 from that of Weave Net 3', () => {
  assert.ok(isWeaveRouterUnit(readFileSync(join(projectRoot, 'deploy/weave.service'), 'utf8')));
  assert.ok(isWeaveRouterUnit('[Service]\nExecStart=/usr/lib/weave-net/weaver\n'));
  assert.ok(!isWeaveRouterUnit('ExecStart=/usr/bin/docker attach weave\n'));
  assert.ok(!isWeaveRouterUnit('ExecStart=/usr/local/bin/weave launch --no-restart $PEERS\n'));
});
