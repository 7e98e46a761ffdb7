# An Icinga that checks five hosts every three seconds and writes to $URL, with all its files in this folder.
mkdir -p data cache log run spool
cat > icinga2.conf <<END
object CheckCommand "dice" { command = ["/bin/bash", "-c", "echo \"OK|thrown=\$\$RANDOM sides=6\""] }
for (number in range(5)) { object Host "host" + number { check_command = "dice"; check_interval = 3s } }
object CheckerComponent "checker" {}
object InfluxdbWriter "tern" {
  host = "127.0.0.1"; port = ${URL##*:}; flush_interval = 1s
  host_template = { measurement = "\$host.check_command\$", tags = { hostname = "\$host.name\$" } }
}
END
exec "$ROOT/usr/lib/x86_64-linux-gnu/icinga2/sbin/icinga2" daemon -c icinga2.conf -DRunAsUser="$(id -un)" -DRunAsGroup="$(id -gn)" -DConfigDir="$PWD" -DZonesDir="$PWD/data" \
  -DDataDir="$PWD/data" -DCacheDir="$PWD/cache" -DLogDir="$PWD/log" -DInitRunDir="$PWD/run" -DSpoolDir="$PWD/spool"
