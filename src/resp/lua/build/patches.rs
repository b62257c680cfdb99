//! Our changes to Lua 5.1. `resp::lua::patched` declares the functions that they add.

/// A file, a text that occurs once in it, and its replacement, in which `@` stands for that text.
type Patch = (&'static str, &'static str, &'static str);

pub const ALL: [&[Patch]; 6] = [SAFETY, BOUNDED_STEPS, TIME_LIMIT, READ_ONLY, POOL, INTEGERS];

/// Faults of the original. The compiler's `-fwrapv` defines its signed overflows, such as those in `unpack` and `luaH_getnum`.
const SAFETY: &[Patch] = &[
    // The collector could free the name of the chunk while it is parsed (CVE-2025-49844).
    (
        "lparser.c",
        "luaX_setinput(L, &lexstate, z, luaS_new(L, name));",
        "@ setsvalue2s(L, L->top, lexstate.source); incr_top(L);",
    ),
    ("lparser.c", "return funcstate.f;", "L->top--; @"),
    (
        "llex.c",
        "count++;",
        r#"if (++count > MAX_INT / 4) luaX_lexerror(ls, "long string delimiter too long", 0);"#,
    ),
    // `unpack` keeps its limit, and the function that gets its results has room to work.
    ("luaconf.h", "#define LUAI_MAXCSTACK\t8000", "#define LUAI_MAXCSTACK 9000"),
    ("lbaselib.c", "if (n <= 0 || ", "@ n > 8000 - lua_gettop(L) || "),
];

/// Steps that could take far longer than reading their operands once.
const BOUNDED_STEPS: &[Patch] = &[
    // The original hashes at most 31 bytes, so long strings that differ only in an id collide.
    ("lstring.c", "size_t step = (l>>5)+1;", "size_t step = 1;"),
    // Multiples of its size collide when a table grows. Small tables keep the order of `pairs` that Redis has.
    (
        "ltable.c",
        "memcpy(a, &n, sizeof(a));",
        "@
        if (t->lsizenode > 10) {
          extern unsigned long long lua_hashseed;
          unsigned long long bits = ((unsigned long long)a[1] << 32 | a[0]) * lua_hashseed;
          return gnode(t, (bits ^ bits >> 32) * lua_hashseed >> (64 - t->lsizenode));
        }",
    ),
    // The original calls `strcoll` once for each zero byte. The locale is always C, so the order is the same.
    (
        "lvm.c",
        "size_t lr = rs->tsv.len;",
        "@ int order = memcmp(l, r, ll < lr ? ll : lr); return order ? order : (ll > lr) - (ll < lr);",
    ),
    // One call may convert thousands of arguments.
    ("lvm.c", "if (ttisstring(obj) && ", "@ tsvalue(obj)->len <= 4096 && "),
    ("lstrlib.c", "while (n-- > 0)", "while (l > 0 && n-- > 0)"),
    (
        "ltablib.c",
        "if (pos > e) e = pos;",
        r#"luaL_argcheck(L, pos > -(1 << 24), 2, "position out of bounds"); @"#,
    ),
];

/// Whenever `lua_ticks` has changed, the next instruction or turn of a loop in C asks the host whether the script must end. After
/// that every instruction fails, so nothing can catch the error. It is raised as a lack of memory, which calls no handler.
const TIME_LIMIT: &[Patch] = &[
    ("lstate.h", "Mbuffer buff;", "unsigned ticks; int (*must_end) (const void *); const void *guard; @"),
    ("lstate.c", "g->gcdept = 0;", "@ g->ticks = 0; g->must_end = NULL;"),
    (
        "lua.h",
        "LUA_API int lua_gethookcount (lua_State *L);",
        "@
        extern unsigned lua_ticks;
        #define lua_now() __atomic_load_n(&lua_ticks, __ATOMIC_RELAXED)
        LUA_API void lua_checktime (lua_State *L);",
    ),
    (
        "ldebug.c",
        "LUA_API int lua_gethookcount",
        "unsigned lua_ticks;
        unsigned long long lua_hashseed;
        LUA_API void lua_setguard (lua_State *L, int (*must_end) (const void *), const void *guard) {
          G(L)->must_end = must_end;
          G(L)->guard = guard;
        }
        LUA_API void lua_abort (lua_State *L) {
          G(L)->ticks = lua_now() - 1;
          luaD_throw(L, LUA_ERRMEM);
        }
        LUA_API void lua_checktime (lua_State *L) {
          global_State *g = G(L);
          if (g->ticks == lua_now()) return;
          g->ticks = lua_now();
          if (g->must_end && g->must_end(g->guard)) lua_abort(L);
        }
        @",
    ),
    // It takes the place of the hooks, which no script can set.
    (
        "lvm.c",
        "if ((L->hookmask & (LUA_MASKLINE | LUA_MASKCOUNT)) &&",
        "if (__builtin_expect(G(L)->ticks != lua_now(), 0)) Protect(lua_checktime(L)); if (0 &&",
    ),
    ("lvm.c", "StkId top = L->base + last + 1;", "if (total > 2 && isLua(L->ci)) lua_checktime(L); @"),
    // A script can make each allocation collect all garbage. The collector must not raise the error, so it only stops.
    (
        "lgc.c",
        "void luaC_step (lua_State *L) {",
        "@ if (G(L)->ticks != lua_now() && G(L)->must_end && G(L)->must_end(G(L)->guard)) return;",
    ),
    ("llex.c", "void luaX_next (LexState *ls) {", "@ lua_checktime(ls->L);"),
    ("lauxlib.c", "luaL_prepbuffer (luaL_Buffer *B) {", "@ lua_checktime(B->L);"),
    ("lauxlib.c", "luaL_addvalue (luaL_Buffer *B) {", "@ lua_checktime(B->L);"),
    ("ltablib.c", "static int sort_comp (lua_State *L, int a, int b) {", "@ lua_checktime(L);"),
    ("ltablib.c", "lua_pushinteger(L, i);", "@ lua_checktime(L);"),
    ("ltablib.c", "lua_pop(L, 2);  /* remove value and result */", "@ lua_checktime(L);"),
    ("ltablib.c", "lua_rawgeti(L, 1, i-1);\n        lua_rawseti", "lua_checktime(L); @"),
    ("ltablib.c", "lua_rawgeti(L, 1, pos+1);", "@ lua_checktime(L);"),
];

/// Tables that no script can change, for the globals and the libraries that all scripts share.
const READ_ONLY: &[Patch] = &[
    ("lobject.h", "lu_byte lsizenode;", "lu_byte readonly; @"),
    ("ltable.c", "t->flags = cast_byte(~0);", "@ t->readonly = 0;"),
    (
        "ltable.h",
        "#define gval(n)",
        "#define checkwritable(L,t) if ((t)->readonly) luaG_runerror(L, \"Attempt to modify a readonly table\")\n@",
    ),
    ("lvm.c", "TValue *oldval = luaH_set(L, h, key);", "checkwritable(L, h); @"),
    ("lapi.c", "setobj2t(L, luaH_set(L, hvalue(t),", "checkwritable(L, hvalue(t)); @"),
    ("lapi.c", "setobj2t(L, luaH_setnum(L, hvalue(o),", "checkwritable(L, hvalue(o)); @"),
    ("lapi.c", "hvalue(obj)->metatable = mt;", "checkwritable(L, hvalue(obj)); @"),
    (
        "lapi.c",
        "LUA_API int lua_setmetatable",
        "LUA_API void lua_setreadonly (lua_State *L, int idx, int on) { hvalue(index2adr(L, idx))->readonly = on; }\n@",
    ),
];

/// Keeps up to 1 MiB of small blocks for reuse. The collector frees thousands at once, which overflows the cache of `malloc`.
const POOL: &[Patch] = &[
    ("lstate.h", "lu_mem totalbytes;", "void *pool[32]; size_t pooled; @"),
    ("lstate.c", "g->frealloc = f;", "@ g->pooled = 0; for (i = 0; i < 32; i++) g->pool[i] = NULL;"),
    (
        "lstate.c",
        "(*g->frealloc)(g->ud, fromstate(L),",
        "void luaM_freepool (global_State *g); luaM_freepool(g); @",
    ),
    (
        "lmem.c",
        "block = (*g->frealloc)(g->ud, block, osize, nsize);",
        "block = resize(g, block, osize, nsize);",
    ),
    (
        "lmem.c",
        "void *luaM_realloc_",
        "#include <string.h>
        #define issmall(size) ((size) - 1 < 504)
        #define classof(size) (((size) + 7) / 16)
        #define rounded(size) (issmall(size) ? 16 * classof(size) + 8 : (size))
        static void *resize (global_State *g, void *old, size_t osize, size_t nsize) {
          void *block = nsize > osize && issmall(nsize) ? g->pool[classof(nsize)] : NULL;
          if (block) {
            g->pool[classof(nsize)] = *(void **)block;
            g->pooled -= rounded(nsize);
            if (old) memcpy(block, old, osize);
          } else if (nsize > 0) {
            return g->frealloc(g->ud, old, rounded(osize), rounded(nsize));
          }
          if (issmall(osize) && g->pooled < 1 << 20) {
            *(void **)old = g->pool[classof(osize)];
            g->pool[classof(osize)] = old;
            g->pooled += rounded(osize);
          } else if (old) {
            g->frealloc(g->ud, old, rounded(osize), 0);
          }
          return block;
        }
        void luaM_freepool (global_State *g) {
          for (size_t size = 8; issmall(size); size += 16)
            while (g->pool[classof(size)]) g->frealloc(g->ud, resize(g, NULL, 0, size), size, 0);
        }
        @",
    ),
];

/// Converts ids, counters and times without `sprintf` and `strtod`.
const INTEGERS: &[Patch] = &[
    (
        "lvm.c",
        "lua_number2str(s, n);",
        "if (n >= 1 && n < 1e14 && n == (long long)n) {
          char *end = s + sizeof s, *first = end;
          for (long long rest = n; rest > 0; rest /= 10) *--first = '0' + rest % 10;
          setsvalue2s(L, obj, luaS_newlstr(L, first, end - first));
          return 1;
        }
        @",
    ),
    (
        "lobject.c",
        "*result = lua_str2number(s, &endptr);",
        "long long whole = 0;
        int len = 0;
        while (len < 15 && s[len] >= '0' && s[len] <= '9') whole = 10 * whole + (s[len++] - '0');
        if (len > 0 && s[len] == 0) { *result = whole; return 1; }
        @",
    ),
];
