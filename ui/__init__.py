"""The web UI: plain modules without a build step. `static.find_page` is all that the HTTP server needs.

In `app/`, `app.js` has the routes. A page is a function `(main, parts, signal)`, and everything that it starts ends
with `signal`. `api.js` makes requests and follows their results through `hub.js`, which all tabs share; `dom.js`
creates elements and inserts data only as text; `listing.js` and `record.js` are the list and the editor that most pages
consist of; `rights.js` disables the actions that the token does not allow. TypeScript checks the types in comments,
and Biome formats and lints the modules (`tests/system/ui/test_source.py`).
"""
