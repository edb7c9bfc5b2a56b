// A provider of identities on this machine: `node provider.mjs FOLDER`.
//
// The provider itself is the certified one of the npm registry; it is installed below FOLDER the first time. It has one
// client, `millgrid`, and one user, `ada`, who is always signed in and agrees to everything. Another client, `forgetful`,
// is treated as most providers do: a token that was got by a device's code has no nonce. The client `desktop` needs a
// secret and has no device flow. The issuer is the first line of the output; the provider ends with its input.

import { execFileSync } from 'node:child_process';
import { copyFileSync, existsSync, mkdirSync, renameSync, rmSync } from 'node:fs';
import { createServer } from 'node:http';
import { createRequire } from 'node:module';
import { dirname, join, resolve } from 'node:path';
import { fileURLToPath, pathToFileURL } from 'node:url';

// The provider says there that it isn't meant for tests alone.
console.info = console.warn = console.error;
process.stdin.on('end', () => process.exit()).resume();

const { Provider } = await installed(resolve(process.argv[2]));
const server = createServer().listen(0, '127.0.0.1', () => {
  const issuer = `http://127.0.0.1:${server.address().port}`;
  server.on('request', answers(issuer));
  console.log(issuer);
});

// Whoever starts at the same time installs for itself, and the first to end leaves it for all.
async function installed(folder) {
  const here = dirname(fileURLToPath(import.meta.url));
  const lock = createRequire(import.meta.url)('./package-lock.json');
  const place = join(folder, `oidc-provider-${lock.packages['node_modules/oidc-provider'].version}`);
  if (!existsSync(place)) {
    const own = `${place}.${process.pid}`;
    mkdirSync(own, { recursive: true });
    for (const name of ['package.json', 'package-lock.json']) {
      copyFileSync(join(here, name), join(own, name));
    }
    const quietly = ['--ignore-scripts', '--no-audit', '--no-fund', '--prefer-offline'];
    execFileSync('npm', ['ci', ...quietly], { cwd: own, stdio: ['ignore', 'ignore', 'inherit'] });
    try {
      renameSync(own, place);
    } catch {
      rmSync(own, { recursive: true });
    }
  }
  return import(pathToFileURL(createRequire(join(place, 'package.json')).resolve('oidc-provider')));
}

function answers(issuer) {
  const provider = new Provider(issuer, {
    clients: ['millgrid', 'forgetful', 'desktop'].map((client_id) => ({
      client_id,
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
      redirect_uris: ['http://127.0.0.1/callback'],
      ...(client_id === 'desktop' && {
        client_secret: 'not confidential',
        token_endpoint_auth_method: 'client_secret_post',
        grant_types: ['authorization_code'],
      }),
    })),
    claims: { openid: ['sub'], groups: ['groups'] },
    // Who has only an id token finds the groups in it.
    conformIdTokenClaims: false,
    cookies: { keys: ['for tests'] },
    features: { deviceFlow: { enabled: true }, devInteractions: { enabled: false } },
    findAccount: (_, accountId) => ({ accountId, claims: () => ({ sub: accountId, groups: ['staff'] }) }),
    interactions: { url: (_, interaction) => `/agree/${interaction.uid}` },
  });
  provider.on('device_authorization.success', ({ oidc }, answer) => {
    answer.interval = 1;
    if (oidc.client.clientId === 'millgrid') {
      oidc.entities.DeviceCode.nonce = oidc.params.nonce;
      oidc.entities.DeviceCode.save();
    }
  });
  const others = provider.callback();
  return (request, response) => (request.url.startsWith('/agree/') ? agree(provider, request, response) : others(request, response));
}

async function agree(provider, request, response) {
  const { params, prompt, grantId, session } = await provider.interactionDetails(request, response);
  if (prompt.name === 'login') {
    return provider.interactionFinished(request, response, { login: { accountId: 'ada' } });
  }
  const known = grantId && (await provider.Grant.find(grantId));
  const grant = known || new provider.Grant({ accountId: session.accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const consent = { grantId: await grant.save() };
  return provider.interactionFinished(request, response, { consent }, { mergeWithLastSubmission: true });
}
