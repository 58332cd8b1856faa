package launch

import (
	"crypto/rand"
	"errors"
	"os"
	"syscall"
)

// notificationSocket receives the notifications of a candidate. Its address is abstract, so it needs no disk.
type notificationSocket struct {
	file   *os.File
	name   string
	closed chan struct{}
}

func listenForNotifications() (*notificationSocket, error) {
	fd, err := syscall.Socket(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC|syscall.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}

	name := "@fanoutd/" + rand.Text()
	s := &notificationSocket{file: os.NewFile(uintptr(fd), name), name: name, closed: make(chan struct{})}
	err = errors.Join(
		syscall.SetsockoptInt(fd, syscall.SOL_SOCKET, syscall.SO_PASSCRED, 1),
		syscall.Bind(fd, &syscall.SockaddrUnix{Name: name}),
	)
	if err != nil {
		s.close()
		return nil, err
	}
	return s, nil
}

func (s *notificationSocket) address() string { return s.name }

func (s *notificationSocket) close() {
	close(s.closed)
	_ = s.file.Close()
}

// receive returns the messages of one process, until the socket is closed. Any process can reach an abstract address.
func (s *notificationSocket) receive(pid int) <-chan string {
	messages := make(chan string)
	go func() {
		for {
			message, sender, err := s.read()
			if err != nil {
				return
			}
			if sender != pid {
				continue
			}
			select {
			case messages <- message:
			case <-s.closed:
				return
			}
		}
	}()
	return messages
}

// read returns the next message, and the process that has sent it. sender is 0 if that is not known.
func (s *notificationSocket) read() (message string, sender int, err error) {
	conn, err := s.file.SyscallConn()
	if err != nil {
		return "", 0, err
	}

	const maxMessage = 4096
	data := make([]byte, maxMessage)
	control := make([]byte, syscall.CmsgSpace(syscall.SizeofUcred))
	var dataSize, controlSize int
	var receiveErr error
	err = conn.Read(func(fd uintptr) (isDone bool) {
		dataSize, controlSize, _, _, receiveErr = syscall.Recvmsg(int(fd), data, control, 0)
		return !errors.Is(receiveErr, syscall.EAGAIN)
	})
	if err := errors.Join(err, receiveErr); err != nil {
		return "", 0, err
	}

	parts, _ := syscall.ParseSocketControlMessage(control[:controlSize])
	for _, part := range parts {
		if credentials, err := syscall.ParseUnixCredentials(&part); err == nil {
			sender = int(credentials.Pid)
		}
	}
	return string(data[:dataSize]), sender, nil
}

// diesWithParent keeps a candidate from outliving a launcher that was killed, and from holding the data.
func diesWithParent() *syscall.SysProcAttr { return &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} }
