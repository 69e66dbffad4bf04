#!/usr/bin/env bash
# A Debian guest in qemu, without a network. Source this in the root of the repository, with a function `skip` defined.
# Needs root, debootstrap with a mirror, mke2fs and qemu on x86-64.

[ "$(id -u)" = 0 ] || skip "needs root"
[ "$(uname -m)" = x86_64 ] || skip "needs an x86-64 machine"
for tool in debootstrap mke2fs qemu-system-x86_64; do
  command -v $tool >/dev/null || skip "$tool is not installed"
done

work=$(mktemp -d)
root=$work/root
trap 'rm -rf --one-file-system "$work"' EXIT

# install_guest NAME PACKAGE,...: fills $root with a base system, which is kept in CI's cache under that name.
install_guest() {
  local suite base
  # shellcheck source=/dev/null
  suite=$(. /etc/os-release && echo "${VERSION_CODENAME:-bookworm}")
  base=$(.ci/cache path)/$1-$suite.tar
  if [ -f "$base" ]; then
    tar -xf "$base" --numeric-owner -C "$work"
  else
    debootstrap --variant=minbase --include="systemd-sysv,udev,dbus,linux-image-cloud-amd64,$2" "$suite" "$root" \
      >"$work/log" 2>&1 || { tail "$work/log"; exit 1; }
    tar -cf "$base.new" --numeric-owner --exclude='*.deb' -C "$work" root
    mv "$base.new" "$base"
  fi
}

# run_guest SECONDS COMMAND QEMU_OPTION...: boots $root and runs the command in /root. It must print "all passed".
run_guest() {
  cat >"$root/etc/systemd/system/guest.service" <<UNIT
[Unit]
Wants=dbus.service
After=dbus.service
SuccessAction=poweroff-immediate
FailureAction=poweroff-immediate

[Service]
WorkingDirectory=/root
ExecStart=$2
StandardOutput=tty
TTYPath=/dev/ttyS1
UNIT
  mke2fs -q -t ext4 -d "$root" "$work/disk" 6G >/dev/null

  # Emulated, so that it also runs inside a virtual machine.
  timeout "$1" qemu-system-x86_64 -accel tcg "${@:3}" -nic none -display none -no-reboot \
    -serial "file:$work/console" -serial "file:$work/steps" -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" \
    -kernel "$root/vmlinuz" -initrd "$root/initrd.img" \
    -append 'root=/dev/vda rw console=ttyS0 panic=-1 quiet systemd.unit=guest.service' </dev/null || true
  [ -s "$work/steps" ] || tail -n 30 "$work/console"
  tr -d '\r' <"$work/steps"
  grep -q '^all passed' "$work/steps"
}
