#!/usr/bin/env node
// What a browser does with an address, and a person who agrees to everything: `node browser.mjs URL`.
//
// It keeps cookies, follows redirects and sends every form that it is shown. Each address it comes to is a line of the
// output, the last one included if nobody answers there.

const cookies = new Map();
let url = new URL(process.argv[2]);
let form;
for (let step = 0; step < 20 && url; step += 1) {
  console.log(url.href);
  const headers = { cookie: [...cookies].map((pair) => pair.join('=')).join('; ') };
  const method = form ? 'POST' : 'GET';
  const response = await fetch(url, { method, headers, body: form, redirect: 'manual' }).catch(() => process.exit());
  for (const cookie of response.headers.getSetCookie()) {
    const [, name, value] = /^([^=]+)=([^;]*)/.exec(cookie);
    cookies.set(name, value);
  }
  const page = await response.text();
  const location = response.headers.get('location');
  form = location ? undefined : formOf(page);
  const action = location ?? (form && /<form[^>]* action="([^"]*)"/.exec(page)[1]);
  url = action && new URL(action, url);
}

function formOf(page) {
  if (!/<form/.test(page)) {
    return undefined;
  }
  const fields = new URLSearchParams();
  for (const [input] of page.matchAll(/<input[^>]*>/g)) {
    const read = (name) => new RegExp(` ${name}="([^"]*)"`).exec(input)?.[1];
    fields.set(read('name'), read('value') ?? '');
  }
  return fields;
}
