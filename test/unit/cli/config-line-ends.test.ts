/** Tests that everything which reads or rewrites weave.yaml accepts each of YAML's line ends. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { findDbPrefix } from '../../../cli/io/configured-db-prefix.ts';
import { stripLaunchSettings } from '../../../cli/io/launch-settings.ts';
import { REDACTED, redactConfigFile } from '../../../cli/redact-bugreport.ts';
import { parseConfigFileSettings } from '../../../router/options/option-sources.ts';
import { mergeSettingsIntoYaml } from '../../../router/options/save-settings.ts';

const OWN = '# Our settings\nmtu: 1400 # for PPPoE\ndb-prefix: /srv/\npeers:\n  - 192.0.2.1\n';
const SAVED = 'dns-ttl: 7 # set by weave launch\n';

/** The line ends of each form, which its lines use in turn. */
const FORMS = {
  CR: ['\r'],
  CRLF: ['\r\n'],
  'mixed line ends': ['\n', '\r\n', '\r'],
  'trailing spaces': [' \n'],
};

for (const [form, ends] of Object.entries(FORMS)) {
  const convert = (text: string): string => {
    let line = 0;
    return text.replaceAll('\n', () => ends[line++ % ends.length] as string);
  };

  test(`the router and the CLI read a weave.yaml with ${form}`, () => {
    const { settings, peers, errors } = parseConfigFileSettings(convert(OWN), 'weave.yaml');
    assert.deepEqual(errors, []);
    assert.deepEqual(
      settings.map(({ option, value }) => `${option}=${value}`),
      ['mtu=1400', 'db-prefix=/srv/'],
    );
    assert.deepEqual(peers, ['192.0.2.1']);
    assert.equal(findDbPrefix(convert(OWN)), '/srv/');
  });

  test(`weave launch keeps the settings and comments of a weave.yaml with ${form}`, () => {
    const settings = [{ option: 'dns-ttl', value: '7', field: '--dns-ttl' }];
    const merged = mergeSettingsIntoYaml(convert(OWN), { settings, peers: [] });
    assert.equal(merged.replace(/ +$/gm, ''), OWN + SAVED);
  });

  test(`weave reset removes only the saved lines from a weave.yaml with ${form}`, () => {
    const text = convert(OWN + SAVED);
    assert.equal(stripLaunchSettings(text), convert(OWN));
    assert.equal(stripLaunchSettings(text.trimEnd()), convert(OWN));
    assert.equal(stripLaunchSettings(convert(SAVED)), null);
  });

  test(`weave bugreport shows only the safe settings of a weave.yaml with ${form}`, () => {
    const text = convert('mtu: 1400\npassword:\n  s3cret\ndns-ttl: 7\n');
    assert.equal(redactConfigFile(text), `mtu: 1400\npassword:\n${REDACTED}\ndns-ttl: 7`);
  });
}
