# Starts a PostgreSQL on $PORT2, and sets `database` to its address.
$AS_USER initdb --no-sync --username any data
$AS_USER postgres -D data -h 127.0.0.1 -p "$PORT2" -k '' -N 17 -c dynamic_shared_memory_type=mmap &
until pg_isready -h 127.0.0.1 -p "$PORT2"; do sleep 1; done
database="postgres://any@127.0.0.1:$PORT2/postgres?sslmode=disable"
